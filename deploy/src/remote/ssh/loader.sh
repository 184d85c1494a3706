# shellcheck shell=sh
# Starts paxos-host without installing anything. loader.rs implements the other side of this exchange.
# $1: the marker that prefixes our output lines, $2: sudo (auto, always, never), $3: the privileges, $4: deploy_dir, $5: data_dir
is_own() { [ -O "$1" ] || { [ ! -e "$1" ] && [ ! -L "$1" ] && while [ ! -e "$1" ]; do set -- "$(dirname "$1")"; done && [ -w "$1" ]; }; }
has_folders() { [ -O "$1" ] || { [ -O "$2" ] && [ ! -e "$1" ]; } || { is_own "$1" && is_own "$2"; }; }
[ -O / ] || [ "$2" = never ] || { [ "$2" = auto ] && has_folders "$4" "$5"; } || { echo "$1 needs-root"; exit 77; }
# Check and run the same open file, because another account could replace the directory between the two steps.
digest=; [ -f "$4/paxos-host" ] && command exec 3<"$4/paxos-host" && [ -O /proc/self/fd/3 ] && [ -x /proc/self/fd/3 ] && digest=$(sha256sum <&3)
! command -v gzip >/dev/null || echo "$1 has-gzip"
echo "$1 found $(uname -m) $digest"
while read -r format || exit; [ "$format" = ping ]; do echo "$1 pong"; done
[ "$format" != installed ] || exec /proc/self/fd/3 serve "$3" "$4" "$5"
unpack() { if [ "$format" = gzip ]; then gzip -d; else cat; fi; }
# Ask for the binary in pieces, which shows that a slow transfer is making progress.
receive() { while echo "$1 send" >&5 && read -r bytes && [ "$bytes" != 0 ]; do head -c "$bytes"; done; }
# A directory may be full or mounted `noexec`, so try several. The file is unlinked before it is written.
# shellcheck disable=SC2094 # The file is written through descriptor 4 and then executed through descriptor 3.
for folder in /tmp /var/tmp /dev/shm "$HOME"; do
  file=$(mktemp "$folder/paxos-host.XXXXXX") || continue
  exec 3<"$file" 4>"$file"; chmod 755 "$file"; rm -f "$file"
  { receive "$1" | { unpack >&4 || { cat >/dev/null; false; }; }; } 5>&1 && exec 4>&- && /proc/self/fd/3 --version >/dev/null && exec /proc/self/fd/3 serve "$3" "$4" "$5"
done
