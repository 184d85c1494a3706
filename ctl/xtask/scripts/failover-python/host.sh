#!/bin/sh
# Runs sshd for one cluster host: host.sh DIR. cluster.py populates the directory.
#
# `ip netns exec` or `unshare` gives this script its own mount namespace, so no other process sees these changes.
set -eu
mount --bind "$1" /mnt
mount --bind /mnt/passwd /etc/passwd
# A new /run also hides the real machine's systemd.
mount -t tmpfs -o mode=755 run /run
mkdir /run/sshd
exec "$(command -v sshd)" -D -e -f /dev/null -h /mnt/key -o AuthorizedKeysFile=/mnt/key.pub \
  -o StrictModes=no -o KexAlgorithms=curve25519-sha256
