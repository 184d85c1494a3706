#!/bin/sh
# The kernel runs this script for a program of the other processor: emulate PROGRAM ARGUMENT…
#
# The kernel names the emulator as /proc/PID/exe, but `paxos-host` expects the node there. So this script provides
# that file in a folder where qemu looks first. A copy also keeps a program that has no name.
set -e
process=/tmp/emulated/proc/$$
(umask 0 && mkdir -p "$process" && cp -f "$1" "$process/exe")
name=$1
shift
exec "qemu-$(/mnt/bin/uname -m)" -L /tmp/emulated -0 "$name" "$process/exe" "$@"
