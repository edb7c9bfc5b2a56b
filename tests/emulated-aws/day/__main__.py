"""A day of a grid on an emulated AWS: `cargo xtask day`. `tests/emulated-aws/README.md` says what is real in it."""

from __future__ import annotations

import argparse
import os
import sys
from pathlib import Path

from emulator import container, isolation

EVENTS = ["spot", "zone", "disk", "upgrade", "idle", "restore"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, required=True, help="play the day with so many")
    parser.add_argument("--logs", type=lambda text: Path(text).absolute(), required=True)
    parser.add_argument("--events", nargs="*", choices=EVENTS, default=EVENTS, help="after the pool's first growth")
    parser.add_argument("--fallback", action="store_true", help="refuse the coordinators' LaunchInstances")
    options = parser.parse_args()
    if container.is_inside():
        isolation.isolate()
        from day import story

        code = story.play(options)
        sys.stdout.flush()
        # The emulator's threads still serve, and would fail while the interpreter shuts down.
        os._exit(code)
    if missing := container.missing():
        print(f"error: the emulated AWS needs {', '.join(missing)}", file=sys.stderr)
        return 1
    try:
        return container.call([sys.executable, "-m", "day", *sys.argv[1:]])
    except KeyboardInterrupt:
        return 130


sys.exit(main())
