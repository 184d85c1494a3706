#!/bin/sh
# The init process of a test host. Sets up the host's private directories and host name, then execs sshd, or
# systemd, which starts sshd.
#
#   boot.sh CHASSIS NAME SSHD [GROUP]
#
# It runs in its own namespaces (net, mount, pid, uts), so no other process sees these changes, and they
# disappear when the host's last process exits. CHASSIS is the host's directory on the real machine. Its
# disk/ subdirectory persists while the host is powered off. GROUP is the cgroup of a host that runs
# systemd.
set -eu
chassis=$1
name=$2
sshd=$3
group=${4-}

# The following mounts use /mnt, because one of them may hide the directory that contains the chassis.
mount --bind "$chassis" /mnt
for dir in opt home root tmp var/lib var/log var/tmp; do
    mount --bind "/mnt/disk/$dir" "/$dir"
done

# A fresh /run also hides the real machine's systemd and docker sockets.
mount -t tmpfs -o mode=755 run /run
mkdir -p /run/sshd /run/lock
mount -t proc proc /proc
echo "$name" > /proc/sys/kernel/hostname

for file in hosts hostname machine-id shadow passwd group sudoers; do
    if [ -f "/etc/$file" ] && [ -f "/mnt/etc/$file" ]; then
        mount --bind "/mnt/etc/$file" "/etc/$file"
    fi
done

if [ -n "$group" ]; then
    # shellcheck source=hosts/lab/host/systemd.sh
    . /mnt/systemd.sh
fi

# Root on a test host is also root on the real machine, so make all other directories read-only.
mount -o remount,bind,ro /

cd /
# A host that supports crontabs also needs a cron daemon.
/mnt/bin/cron &
exec "$sshd" -D -e -f /mnt/etc/sshd_config
