#!/usr/bin/env bash
# Makes a machine with Amazon Linux 2023 into the image.
# Usage: bake.sh DIRECTORY 'PYTHON_VERSION...' [PACKAGE...], where DIRECTORY holds what Packer has uploaded.
set -euo pipefail
cd "$1"
read -ra pythons <<< "$2"
shift 2

bash install.sh programs "$@"
bash install-python.sh "${pythons[@]}"

# Each machine makes its own.
truncate --size 0 /etc/machine-id
rm --recursive --force "$PWD"
