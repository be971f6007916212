#!/bin/sh
# The first process of a simulated machine, which starts in new namespaces. It assembles the
# machine's root directory, prints "ready", and runs until its standard input is closed.
#
# Arguments: ROOT HOSTNAME ENVIRONMENTS [READ_ONLY_PATH...]
set -eu
umask 022
cd "$1"
name=$2
environments=$3
shift 3

# Shows a file or a directory of the host at the same path.
show() {
    if [ -d "$1" ]; then
        mkdir -p ".$1"
    else
        mkdir -p ".${1%/*}"
        touch ".$1"
    fi
    mount --bind -o ro "$1" ".$1"
}

# Like show, but the machine may make changes, which only it sees.
overlay() {
    layer=$(mktemp -d run/.layer-XXXXXX)
    mkdir -p ".$1" "$layer/upper" "$layer/work"
    mount -t overlay -o "lowerdir=$1,upperdir=$layer/upper,workdir=$layer/work" overlay ".$1"
}

# pivot_root needs a mount point.
mount --bind . .
cd "$(pwd -P)"
chmod 755 .
mkdir -p dev home proc root run sys var/lib
mkdir -m 1777 tmp var/tmp

mount -t tmpfs -o mode=755 tmpfs run
mount -t proc proc proc
mount -t sysfs sysfs sys
mount --rbind /sys/fs/cgroup sys/fs/cgroup
mount --rbind /dev dev
mount -t tmpfs tmpfs dev/shm

for path in /usr /bin /sbin /lib /lib64; do
    if [ -L "$path" ]; then
        cp -P "$path" .
    elif [ -d "$path" ]; then
        show "$path"
    fi
done
for path in "$@"; do
    [ -e ".$path" ] || show "$path"
done
overlay /etc
overlay "$environments"

# These are the entries of a fresh installation of Debian.
echo "$name" >/proc/sys/kernel/hostname
printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$name" >etc/hosts

mkdir host
pivot_root . host
cd /
umount --lazy /host
rmdir /host

echo ready
# The shell reaps orphans while it waits for this command, so it must not be replaced by it.
cat >/dev/null
exit 0
