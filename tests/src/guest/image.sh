#!/bin/sh
# Builds a Debian system in the empty directory $1, from apt's own mirror: `disk`, `vmlinuz`,
# `initrd.img`, and a `key` with which root and ada log in.
set -eu
umask 022
cd "$1"

packages=systemd-sysv,udev,dbus,dbus-user-session,libpam-systemd,kmod,procps,polkitd
packages=$packages,linux-image-cloud-amd64,openssh-server,nfs-kernel-server
source=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
eatmydata mmdebstrap --quiet --variant=essential --include=$packages,passwd,mount,login trixie tree "$source"

put() {
    mkdir -p "tree${1%/*}"
    cat >"tree$1"
}
echo guest | put /etc/hostname
echo 127.0.0.1 localhost guest | put /etc/hosts
put /etc/resolv.conf </dev/null
put /etc/systemd/network/qemu.network <<END
[Match]
Type=ether
[Network]
Address=10.0.2.15/24
LinkLocalAddressing=no
END
echo '/export 10.0.2.15(rw,sync,no_subtree_check,fsid=0)' | put /etc/exports
printf '[nfsd]\ngrace-time=10\nlease-time=10\n' | put /etc/nfs.conf.d/quick.conf
mkdir -m 1777 tree/export
mkdir tree/nfs

ssh-keygen -q -N '' -t ed25519 -f key
install -D -m 600 key tree/root/.ssh/id_ed25519
for home in /root /etc/skel; do
    put $home/.ssh/authorized_keys <key.pub
done
sed 's/^/10.0.2.15,guest /' tree/etc/ssh/ssh_host_ed25519_key.pub | tee known_hosts | put /root/.ssh/known_hosts
chroot tree useradd --create-home ada
chroot tree systemctl --quiet enable systemd-networkd

cp -L tree/vmlinuz tree/initrd.img .
mkfs.ext4 -q -d tree disk 8G
rm -r --one-file-system tree
