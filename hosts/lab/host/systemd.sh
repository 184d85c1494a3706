# shellcheck shell=sh
# Second part of boot.sh for a host with systemd. Prepares what systemd expects of a container, then
# execs systemd.

# The host gets its own cgroup in every hierarchy, so that its systemd can limit and stop services. The
# `unshare` below makes these cgroups the roots that the host sees.
mkdir -p /run/groups
# shellcheck disable=SC2154 # boot.sh sets `group`.
while IFS=: read -r _ controllers _; do
    case $controllers in
        '') mount -t cgroup2 groups /run/groups ;;
        name=*) mount -t cgroup -o "none,$controllers" groups /run/groups ;;
        *) mount -t cgroup -o "$controllers" groups /run/groups ;;
    esac
    mkdir -p "/run/groups/$group"
    # A process cannot join a cpuset that has no CPUs. Nothing here needs this controller.
    echo 0 2> /dev/null > "/run/groups/$group/cgroup.procs" || [ "$controllers" = cpuset ]
    umount /run/groups
done < /proc/self/cgroup
rmdir /run/groups

mount --bind /mnt/units /etc/systemd/system

# Expose only safe devices, and make the real machine's kernel settings read-only.
mount -t tmpfs -o mode=755 dev /run/lock
for device in null zero full random urandom tty; do
    touch "/run/lock/$device"
    mount --bind "/dev/$device" "/run/lock/$device"
done
mkdir /run/lock/pts /run/lock/shm
mount -t devpts -o newinstance,ptmxmode=0666,mode=620,gid=5 devpts /run/lock/pts
mount -t tmpfs -o mode=1777 shm /run/lock/shm
ln -s pts/ptmx /run/lock/ptmx
ln -s /proc/self/fd /run/lock/fd
mount --move /run/lock /dev
mount --bind /proc/sys /proc/sys
mount -o remount,bind,ro /proc/sys

mount -o remount,bind,ro /
cd /
export container=lab
exec unshare --cgroup setpriv --bounding-set -sys_module,-sys_rawio,-sys_time,-syslog /bin/sh -c '
    if grep -q name=systemd /proc/self/cgroup; then
        # With cgroup v1, systemd mounts the hierarchies itself.
        mount -t tmpfs -o mode=755 cgroup /sys/fs/cgroup
        mkdir /sys/fs/cgroup/systemd
        mount -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd
    else
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
    fi
    exec /lib/systemd/systemd --system --log-target=console --show-status=false'
