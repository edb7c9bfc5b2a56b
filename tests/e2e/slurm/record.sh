#!/bin/bash
# Rewrites a recording with the answers of Debian 12's Slurm. Needs root, and a folder for the packages:
# record.sh FOLDER RECORDING    (the name of a file beside this script, or an absolute path)
# Nothing is installed: they are laid over /usr in namespaces that have no network and end with this script.
set -eu
here=$(dirname "$(realpath "$0")")
recording=$(cd "$here" && realpath "$2")
mkdir -p "$1/debs/partial" && cd "$1"
if [[ ! -d root ]]; then
  apt-get -qq install --download-only --no-install-recommends -o Dir::Cache::archives="$PWD/debs" \
    slurmctld slurmd slurmdbd slurm-client mariadb-server-core
  for package in debs/*.deb; do dpkg-deb --extract "$package" unpacking; done
  mv unpacking root
fi
[[ $$ == 1 ]] || exec unshare --net --uts --pid --fork --kill-child --mount-proc "$here/record.sh" . "$recording"

mount -t overlay overlay -o lowerdir=root/usr:/usr /usr
mount -t tmpfs tmpfs /run
hostname localhost
ip link set lo up
# Slurm resolves no name on a machine whose only address is 127.0.0.1.
ip address add 127.0.0.2/8 dev lo
install -D -m 600 -t /run/slurm "$here"/*.conf
# A recording may replace settings, by lines such as `## slurm.conf: KEY=VALUE`.
sed -n 's/^## slurm.conf: //p' "$recording" | while read -r setting; do
  sed -i -e "\$a $setting" -e "/^${setting%%=*}=/d" /run/slurm/slurm.conf
done
mkdir /run/{database,mysqld,work}
export SLURM_CONF=/run/slurm/slurm.conf
soon() { timeout 120 bash -c "until $1; do sleep 0.2; done" &>/dev/null || { echo "never: $1" >&2; tail /run/*.log >&2; exit 1; }; }

mariadbd --no-defaults --user=root --datadir=/run/database --skip-grant-tables &>/run/database.log &
soon '[[ -S /run/mysqld/mysqld.sock ]]'
slurmdbd -D &>/run/slurmdbd.log &
soon 'sacctmgr -i add cluster millgrid'
sacctmgr -i add account lab >/dev/null
sacctmgr -i add user root account=lab >/dev/null
# The daemons look at their own names, which Debian gives them only at installation.
for name in slurmctld slurmd slurmstepd; do ln -s /usr/sbin/$name-wlm /run/$name; done
/run/slurmctld -D &>/run/slurmctld.log &
/run/slurmd -D -N worker-1 -d /run/slurmstepd &>/run/slurmd.log &
soon 'sinfo | grep idle'
(cd /run/work && bash "$here/replay.sh" "$recording") >/run/answers
cp /run/answers "$recording"
