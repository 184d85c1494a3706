# shellcheck shell=sh
# Copies the files that `make ssh_up` needs. $1: the home directory, $2: the binary directory, $3: the uid
copy="$1/my checkout"
mkdir -p "$copy/target/debug" "$copy/.ci"
cp Makefile "$copy"
cp "$2/paxosctl" "$2/paxos-node" "$2/paxos-host" "$copy/target/debug"
# Tests must not install packages or run cargo.
ln -s /bin/true "$1/cargo"
ln -s /bin/true "$copy/.ci/setup"
{ cat /etc/passwd && echo "newcomer:x:$3:$3::$1:/bin/sh"; } > "$1/passwd"
printf '%s:!:20000::::::\n' root newcomer > "$1/shadow"
chown -hR "$3" "$copy"
chown "$3" "$1"
chmod 700 "$1" "$1/shadow"
chmod 644 "$1/passwd"
