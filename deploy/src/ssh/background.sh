# Becomes the background ssh process of one connection, and starts a watcher that ends it. background.rs explains
# the file of users, which is stdin. $1: the path of this file while the connection is the newest one to its host,
# $2: the socket. The other arguments are those of ssh.
newest=$1 socket=$2; shift 2
for program in ssh flock; do
  command -v $program > /dev/null || { echo "cannot run $program on this machine: it is not installed"; exit 1; }
done
exec 3<&0 < /dev/null

is_usable() { [ "$newest" -ef /proc/self/fd/3 ] && kill -0 $$; }
{
  # `flock` waits until no command uses the connection. `cat` prints the lines that were added since its last call.
  while flock 3 && is_usable && [ -n "$(cat <&3)" ]; do
    flock -u 3
    seconds=0
    while [ $seconds -lt 60 ] && is_usable; do sleep 2; seconds=$((seconds + 2)); done
  done
  # The process group also contains the ssh processes for jump hosts.
  rm -f "$socket"; kill -KILL 0
} > /dev/null &

# 128 MiB, also for jump hosts. The limit is soft, so that a ProxyCommand that needs more can raise it.
ulimit -S -d 131072
exec ssh "$@" 3<&-
