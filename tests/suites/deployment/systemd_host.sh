#!/bin/sh
# Boots systemd on a read-only view of this machine. Run it as process 1 of new namespaces.
# Usage: systemd_host.sh FOLDER PYTHON_PREFIX
# FOLDER has `etc`, which is laid over /etc, and `opt`. Only the units in /etc/test-units exist.
set -eu
umask 022
folder=$1 root=$1/root
chmod -R a+rX "$folder/etc" "$folder/opt"
mkdir "$root" "$folder/work"
mount --rbind / "$root"
findmnt --raw --noheadings --output TARGET --submounts "$root" | while read -r target; do
    mount -o remount,bind,ro "$target" 2>/dev/null || [ "$target" != "$root" ]
done
for name in dev opt run tmp var; do mount -t tmpfs -o mode=755 tmpfs "$root/$name"; done
mkdir -p "$root/dev/pts" "$root/dev/shm" "$root/var/tmp" "$root/var/lib"
chmod 1777 "$root/tmp" "$root/var/tmp"
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty /dev/ptmx "$root/dev/"
: > "$root/dev/console"
cp -a "$folder/opt/." "$root/opt"
# The interpreter may be installed in one of the emptied directories.
[ -d "$root$2" ] || mount --bind -o ro,X-mount.mkdir "$2" "$root$2"
mount -t overlay -o "lowerdir=/etc,upperdir=$folder/etc,workdir=$folder/work" overlay "$root/etc"
mount -t proc proc "$root/proc"
mount --bind -o ro "$root/proc/sys" "$root/proc/sys"
mount -t sysfs -o ro sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
cd "$root"
pivot_root . .
umount -l .
exec env -i container=test SYSTEMD_UNIT_PATH=/etc/test-units SYSTEMD_GENERATOR_PATH=/nonexistent \
    /lib/systemd/systemd --system --unit=basic.target --log-target=console
