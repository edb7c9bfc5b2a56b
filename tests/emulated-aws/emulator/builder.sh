#!/usr/bin/env bash
# Fills the present folder with the root that stands for Amazon's base image. Usage: builder.sh DEBIAN_ROOT, in namespaces of its own.
set -euo pipefail
cp --archive "$1/." . && chmod 755 .
cp /etc/hosts /etc/resolv.conf etc
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin usr/sbin/policy-rc.d
echo force-unsafe-io > etc/dpkg/dpkg.cfg.d/no-fsync
printf 'APT::Install-Recommends "false";\nAcquire::Languages "none";\nAcquire::Retries "3";\n' > etc/apt/apt.conf.d/builder
mount -t proc proc proc
inside() { chroot . env -u TMPDIR DEBIAN_FRONTEND=noninteractive LC_ALL=C PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@" 2>&1; }

inside apt-get -qq update
inside apt-get -qq install openssh-server python3 sudo systemd
inside apt-get clean
# The machine has no network while it is baked.
inside apt-get -qq install --download-only e2fsprogs mdadm nftables rsyslog xfsprogs
inside useradd --create-home --shell /bin/bash --password '*' ec2-user
echo 'ec2-user ALL=(ALL) NOPASSWD: ALL' > etc/sudoers.d/ec2-user
echo '127.0.0.1 localhost' > etc/hosts
