#!/bin/sh
# Increments KEY with `redis-cli -c`. Prints ok after COUNT acknowledged increments. If a node does not
# reply to every command, continues with the next node. Arguments: KEY COUNT NODE…
key=$1 count=$2
shift 2
acknowledged=0
while [ "$acknowledged" -lt "$count" ]; do
  host=${1%:*} port=${1##*:}
  left=$((count - acknowledged))
  # Send at most ten commands in each run of redis-cli, so that the leader can be killed during a run
  # and between two runs.
  [ "$left" -gt 10 ] && left=10
  done=$(i=0; while [ $i -lt $left ]; do echo "INCR $key"; i=$((i + 1)); done \
    | timeout 20 redis-cli -c -h "$host" -p "$port" 2>/dev/null | grep -c '^[0-9][0-9]*$')
  acknowledged=$((acknowledged + done))
  if [ "$done" -lt "$left" ]; then
    first=$1
    shift
    set -- "$@" "$first"
  fi
  sleep 0.05
done
echo ok
