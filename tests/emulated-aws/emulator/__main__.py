"""Runs a command, or a shell, as the administrator of an empty emulated account: `python -m emulator [COMMAND...]`."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from . import container, isolation


def main() -> int:
    if not container.is_inside():
        if missing := container.missing():
            print(f"error: the emulated AWS needs {', '.join(missing)}", file=sys.stderr)
            return 1
        return container.call([sys.executable, "-m", "emulator", *sys.argv[1:]])
    isolation.isolate()
    from .account import Account

    account = Account(Path.home() / "logs")
    account.share_provider()
    code = subprocess.call(sys.argv[1:] or ["bash"])
    for call in sorted(account.permissions.denied):
        print(f"denied: {call}", file=sys.stderr, flush=True)
    # The emulator's threads still serve, and would fail while the interpreter shuts down.
    os._exit(code)


sys.exit(main())
