# The operator lock on one host: lock.rs explains how it works. `$lock` is the path of the lock file, `$data` the
# data folder of the node, `$account` the account of the node after a root login, and `$expires` the number of
# seconds after which a lock expires. paxosctl calls one of the functions `lock_…`.
#
# The lock file has two lines: the time of the last renewal, then the holder. Exit codes of the functions:
# 75 if another operator holds the lock, 76 if the lock no longer exists, 77 if a script of an earlier command
# still runs.

read -r boot < /proc/sys/kernel/random/boot_id; read -r now < /proc/uptime; now=${now%%.*}

# Prints the seconds since the last renewal. If the host has rebooted since then, prints the seconds since the
# boot.
age() {
  read -r renewed_boot renewed_at < "$lock"
  # Take only digits: in a calculation, bash would run the commands in other text.
  case $renewed_at in ''|*[!0-9]*) renewed_at=0;; esac
  if [ "$renewed_boot" = "$boot" ]; then echo $((now - renewed_at)); else echo "$now"; fi
}

# Takes a `flock` until the script ends. So two operators cannot both find the lock free and take it. Other
# accounts of the host must not read the new files, because they could then hold a `flock` on them forever.
alone() { umask 077; exec 9>>"$lock.guard"; flock -w 5 9 || exit 1; }

# Writes the lock file. $1: the holder.
write_lock() {
  part=$(mktemp "$lock.XXXXXX") || exit 1
  chmod 644 "$part" && printf '%s %s\n%s\n' "$boot" "$now" "$1" > "$part" && mv -f "$part" "$lock" && return
  rm -f "$part"; exit 1
}

# Prints the age of the lock and its holder, if there is a lock.
lock_show() { [ ! -f "$lock" ] || { age; tail -n 1 "$lock"; }; }

# Fails if the lock cannot be written. Does not create the folder of the lock, because the user may still
# cancel the command. If this folder is missing, tests the nearest folder above it that exists.
lock_test() {
  folder=${lock%/*}
  while [ ! -e "$folder" ] && [ ! -L "$folder" ]; do folder=$(dirname "$folder"); done
  probe=$(mktemp "$folder/.paxosctl-probe.XXXXXX") || exit 1
  # On a full disk, `mktemp` can create a file, but `echo` cannot write to it.
  echo > "$probe"; status=$?
  rm -f "$probe"; exit $status
}

# Takes the lock if it is free or expired, or if it has the token $2. $1: the own token, $3: the new holder.
lock_take() {
  folder=${lock%/*} made=
  if [ ! -d "$folder" ]; then mkdir -p "$folder" || exit 1; made=yes; fi
  alone
  if [ -f "$lock" ] && [ "$(age)" -lt "$expires" ] && ! grep -qF -e "$1" -e "$2" "$lock"; then lock_show; exit 75; fi
  exec 6>>"$lock.scripts"; flock -w 5 6 || exit 77
  echo "$1" > "$lock.scripts" || exit 1
  write_lock "$3"
  # The folder was lost, but the host still has the data of the node. Give the new folder to the account of the node.
  # This account could then put links in place of the files that root writes. So this comes last, and waits until no
  # other script runs as root: they hold the lock on the descriptor 5 (see account.rs).
  exec 6>&- 9>&-
  if [ "$(id -u)" = 0 ] && [ -n "$made" ] && [ "$(stat -c %U "$data" 2>/dev/null)" = "$account" ] && flock -w 5 5; then
    [ ! -O "$folder" ] || chown "$account" "$folder"/* "$folder"
  fi
}

# Renews the lock with the token $1, if it still exists. $2: the holder.
lock_renew() {
  alone
  [ -f "$lock" ] || exit 76
  if ! grep -qF "$1" "$lock"; then lock_show; exit 75; fi
  write_lock "$2"
}

# Removes the lock if it has the token $1.
lock_release() {
  [ -d "${lock%/*}" ] || exit 0
  alone
  if grep -qF "$1" "$lock" 2>/dev/null; then rm -f "$lock"; fi
}

# Waits at most $1 seconds until no script of an earlier command runs.
lock_await_scripts() {
  [ -f "$lock.scripts" ] || exit 0
  flock -w "$1" "$lock.scripts" true && exit 0
  lock_show; exit 77
}
