#!/bin/sh
# Runs a test host. When a line is written to the pipe CHASSIS/reset, kills the host and restarts it.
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
    # The kernel kills the host's processes asynchronously. Wait until they have released their ports.
    while sleep 0.2 && grep -q ' 0A ' /proc/self/net/tcp; do :; done
done
