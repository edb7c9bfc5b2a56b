# Runs a job with the arm64 programs in $2, under the qemu of the conda prefix $1. $3 is a native `millgrid`.
cd "$TMPDIR"
export HOME="$PWD"
ip link set lo up
# The worker starts itself again as the keeper, so the kernel must know the interpreter. The pattern is ELF's `e_machine`.
printf '#!/bin/sh\nexec "%s/bin/qemu-execve-aarch64" -cpu neoverse-n1 -L "%s/aarch64-conda-linux-gnu/sysroot" "$@"\n' "$1" "$1" >emulate
chmod +x emulate
printf %s ":arm64:M:18:\xb7\x00::$PWD/emulate:" >/proc/sys/fs/binfmt_misc/register

# Emulation is too slow for the deadlines of `millgrid dev` and for elections. A native grid supplies the configuration
# and S3 to a new one with a single coordinator.
"$3" dev --detach --workers 1 --state grid
eval "$("$3" dev env --state grid)"
for name in worker-1 c1 c2 c3; do "$3" dev lose $name --state grid; done
sed -i '/^grid_prefix/s|/"$|-arm64/"|' grid/config/c1.toml
"$2/millgrid-coordinator" --config "$PWD/grid/config/c1.toml" &
export MILLGRID_ENDPOINT="${MILLGRID_ENDPOINT%%,*}"
"$3" cluster bootstrap --single --timeout 5m
"$2/millgrid-worker" --config "$PWD/grid/config/worker-1.toml" &

set -x
mkdir project && echo graviton >project/input
"$2/millgrid" submit --timeout 10m --ship project --out output --wait -- sh -c 'tr a-z A-Z <input | tee output'
test "$("$2/millgrid" logs --timeout 5m last)" = GRAVITON
"$2/millgrid" job fetch --timeout 5m last --to fetched
grep -rx GRAVITON fetched
