#!/bin/sh
# The kernel runs this script for a program of the other processor: emulate PROGRAM ARGUMENT…
#
# The kernel names the emulator as /proc/PID/exe, but `paxos-host` expects the node there. So this script provides
# that file in a folder where qemu looks first. A program without a name needs a copy.
set -e
process=/tmp/emulated/proc/$$
(umask 0 && mkdir -p "$process")
case $1 in
    /proc/*) cp "$1" "$process/exe" ;;
    *) ln -s "$1" "$process/exe" ;;
esac
name=$1
shift
exec "qemu-$(/mnt/bin/uname -m)" -L /tmp/emulated -0 "$name" "$process/exe" "$@"
