#!/usr/bin/env bash
# Installs uv, and the given versions of Python: from Amazon Linux where it has them, else through uv, which verifies
# their checksums. Usage: install-python.sh [VERSION...], such as 3.12.
set -euo pipefail
umask 022
PATH=/usr/local/bin:$PATH
unpacked=$(mktemp --directory)
trap 'rm --recursive --force "$unpacked"' EXIT

dnf --quiet --assumeyes --setopt=strict=0 install python3-pip "${@/#/python}"
python3 -m pip install --quiet --no-cache-dir --only-binary :all: --require-hashes --target "$unpacked" \
  --requirement "$(dirname "$0")/requirements.txt"
install --mode 755 "$unpacked"/bin/uv* /usr/local/bin

missing=()
for version in "$@"; do
  command -v "python$version" > /dev/null || missing+=("$version")
done
if [ ${#missing[@]} -gt 0 ]; then
  UV_PYTHON_INSTALL_DIR=/usr/local/lib/millgrid/python UV_PYTHON_BIN_DIR=/usr/local/bin \
    uv python install --no-cache "${missing[@]}"
fi
