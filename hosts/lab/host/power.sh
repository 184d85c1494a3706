#!/bin/sh
# Runs a test host. After a line in the pipe CHASSIS/reset, kills the host and runs it again.
#
#   power.sh CHASSIS COMMAND…
reset=$1/reset
shift
while [ -p "$reset" ] || mkfifo -m 600 "$reset"; do
    "$@" &
    host=$!
    { read -r _ < "$reset" && kill -KILL "$host"; } &
    button=$!
    wait "$host"
    [ $? = 137 ] || { kill "$button"; exit; }
    # The kernel ends the processes of the host in the background. They must give up their ports first.
    while sleep 0.2 && grep -q ' 0A ' /proc/self/net/tcp; do :; done
done
