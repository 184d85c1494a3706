#!/bin/sh
# The first process of a test host: gives it folders and a name of its own, then becomes its sshd, or a
# systemd that starts the sshd.
#
#   boot.sh CHASSIS NAME SSHD [GROUP]
#
# It is started in namespaces of its own (net, mount, pid, uts), so no other process sees these changes.
# They end with the last process of the host. CHASSIS is the host's folder on the real machine. Its
# folder disk/ keeps its content while the host is switched off. GROUP is the control group of a host
# with systemd.
set -eu
chassis=$1
name=$2
sshd=$3
group=${4-}

# The following mounts use /mnt, because one of them may cover the folder that contains the chassis.
mount --bind "$chassis" /mnt
for folder in opt home root tmp var/lib var/log var/tmp; do
    mount --bind "/mnt/disk/$folder" "/$folder"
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

# Root on a test host is also root on the real machine. So it may only read all other folders.
mount -o remount,bind,ro /

cd /
# A host that keeps a crontab needs a cron too.
/mnt/bin/cron &
exec "$sshd" -D -e -f /mnt/etc/sshd_config
