#!/bin/sh
# The kernel runs this script to execute a binary built for the other architecture: emulate BINARY ARGUMENT…
#
# /proc/PID/exe points to the emulator, but `paxos-host` expects it to point to the node. This script therefore
# provides that file in a directory that qemu searches first. An unlinked binary has to be copied.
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
