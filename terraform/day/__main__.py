"""A day of a grid on an emulated AWS: `cargo xtask day`. README.md beside this file says what is real in it."""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

TOOLS = ["/lib/systemd/systemd", "ip", "losetup", "mkfs.ext4", "mkfs.xfs", "nft", "openssl", "terraform", "unshare"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, required=True)
    for name in ["programs", "bindings", "logs"]:
        parser.add_argument(f"--{name}", type=Path, required=True)
    parser.add_argument("--inside", type=Path, nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        import story

        return story.play(options, *options.inside)
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    cgroups = [Path(mount[1]) for mount in mounts if mount[2] == "cgroup2"]
    missing = [tool for tool in TOOLS if not shutil.which(tool)]
    missing += ["root"] * (os.geteuid() != 0) + ["cgroup version 2"] * (not cgroups)
    if missing:
        print(f"error: the emulated day needs {', '.join(missing)}", file=sys.stderr)
        return 2
    return contained(cgroups[0] / f"millgrid-day-{os.getpid()}")


def contained(cgroup: Path) -> int:
    """Runs this program again without a way to any network. Its processes, mounts and addresses end with it."""
    cgroup.mkdir()
    with tempfile.TemporaryDirectory(prefix="millgrid-day-") as home:
        # Neither the caller's AWS account nor the caller's grid may be meant.
        environment = {name: value for name, value in os.environ.items() if name.startswith(("PATH", "PYTHON"))}
        unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
        try:
            again = [sys.executable, *sys.argv, "--inside", home, str(cgroup)]
            return subprocess.call([*unshare, *again], env={**environment, "HOME": home})
        except KeyboardInterrupt:
            return 130
        finally:
            (cgroup / "cgroup.kill").write_text("1")
            while "populated 1" in (cgroup / "cgroup.events").read_text():
                time.sleep(0.05)
            for folder, _, _ in os.walk(cgroup, topdown=False):
                os.rmdir(folder)


sys.exit(main())
