#!/usr/bin/env bash
# Boots systemd in new namespaces, on an overlay of the image's layers. Usage: boot.sh FOLDER LAYERS LOG EFS
set -euo pipefail
cd "$1"; mkdir -p written work root
mount -t overlay overlay -o "lowerdir=$2,upperdir=written,workdir=work" root
mount -t proc proc root/proc
# Settings of the kernel are the real machine's.
mount --bind -o ro root/proc/sys root/proc/sys
[ ! -d driver ] || mount --bind driver root/proc/driver
mount -t sysfs -o ro sysfs root/sys
mount -t cgroup2 cgroup2 root/sys/fs/cgroup
mount --bind block root/sys/block; mount --bind dev root/dev
mount --bind "$4" root/srv
(cd /dev && cp -a null zero full random urandom tty fd stdin stdout stderr "$1/dev")
mkdir dev/pts dev/shm && mount -t devpts -o ptmxmode=666 devpts root/dev/pts && ln -s pts/ptmx dev/ptmx
for folder in tmp run dev/shm; do mount -t tmpfs tmpfs "root/$folder"; done
touch root/var/log/units.log && mount --bind "$3" root/var/log/units.log
cd root; pivot_root . mnt; umount --lazy /mnt; mount --make-rshared /
[ ! -e /containers.json ] || exec env -i /usr/lib/stand-ins/ecs-agent.py
# Millgrid's units and the emulator's few, and none of Debian's.
exec env -i container=other SYSTEMD_UNIT_PATH=/etc/systemd/system:/etc/systemd/base SYSTEMD_GENERATOR_PATH=/nowhere \
    /lib/systemd/systemd --unit=multi-user.target --log-target=null
