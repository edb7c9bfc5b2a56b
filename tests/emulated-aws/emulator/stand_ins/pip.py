"""Stands in for `python3 -m pip install --target DIRECTORY` of uv. That uv makes only empty environments."""

import sys
from pathlib import Path

UV = """#!/bin/sh
case "$1" in
  --version) echo 'uv 0.0.0' ;;
  python) ;;
  sync) grep -qxF 'dependencies = []' pyproject.toml && exec python3 -m venv --without-pip "$UV_PROJECT_ENVIRONMENT"
    echo 'uv: the emulated machine has no package index' >&2; exit 1 ;;
  *) echo 'uv: the emulated machine has no package index' >&2; exit 1 ;;
esac
"""

program = Path(sys.argv[sys.argv.index("--target") + 1], "bin/uv")
program.parent.mkdir(parents=True, exist_ok=True)
program.write_text(UV)
program.chmod(0o755)
