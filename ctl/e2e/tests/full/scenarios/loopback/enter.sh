# shellcheck shell=sh
# Runs shell commands in a mount namespace with locked passwords and no /run/sshd.
# $1: the uid, $2: false hides Prometheus, $3: the commands
mount --bind ../passwd /etc/passwd
mount --bind ../shadow /etc/shadow
mount -t tmpfs -o mode=755 run /run
for binary in /usr/bin/prometheus /usr/local/bin/prometheus; do
  $2 || [ ! -e $binary ] || mount --bind /dev/null $binary
done
PATH=${PWD%/*}:$PATH
umask 002
exec setpriv --reuid "$1" --regid "$1" --clear-groups sh -ec 'make() { command make -o compile "$@"; }; '"$3"
