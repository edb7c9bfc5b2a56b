#!/usr/bin/env bash
# Makes a machine with Amazon Linux 2023 into the image. Usage: bake.sh FOLDER [PACKAGE...], with what packer has put into FOLDER.
set -euo pipefail
cd "$1" && shift

# For EFS, for machines with several instance stores, and to keep tasks from the metadata.
dnf --quiet --assumeyes install amazon-efs-utils e2fsprogs mdadm nftables xfsprogs "$@"
[ -d /opt/aws/amazon-cloudwatch-agent ] || rm files/etc/systemd/system/millgrid-cloudwatch.service
id millgrid &> /dev/null || useradd --system --home-dir /var/lib/millgrid --no-create-home --shell /sbin/nologin millgrid
install --mode 755 programs/* /usr/local/bin
cp --recursive --no-preserve=ownership files/. /
install --directory --mode 755 /etc/millgrid
(cd files/etc/systemd/system && systemctl enable -- *.service)

# Each machine makes its own.
truncate --size 0 /etc/machine-id
rm --recursive --force "$PWD"
