"""A day of a grid on an emulated AWS: `cargo xtask day`. `tests/emulated-aws/README.md` says what is real in it."""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

TOOLS = ["ip", "losetup", "openssl", "pgrep", "terraform", "unshare"]
# For machines that are copies of this one.
MACHINE_TOOLS = ["/lib/systemd/systemd", "mkfs.ext4", "mkfs.xfs", "nft"]
# The exit code by which a test is skipped, as Automake has it.
UNFIT = 77


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    what = parser.add_mutually_exclusive_group(required=True)
    what.add_argument("--tasks", type=int, help="play the day with so many")
    what.add_argument("--guide", type=Path, metavar="ROOT", help="follow docs/deploy/aws.md, with the image that packer baked")
    for name in ["programs", "bindings", "logs"]:
        parser.add_argument(f"--{name}", type=Path, required=True)
    parser.add_argument("--inside", type=Path, nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        import guide
        import story

        code = (guide if options.guide else story).play(options, *options.inside)
        sys.stdout.flush()
        # The emulator's threads still serve, and would fail while the interpreter shuts down.
        os._exit(code)
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    cgroups = [Path(mount[1]) for mount in mounts if mount[2] == "cgroup2"]
    missing = [tool for tool in TOOLS + MACHINE_TOOLS * (not options.guide) if not shutil.which(tool)]
    missing += ["root"] * (os.geteuid() != 0) + ["cgroup version 2"] * (not cgroups)
    missing += ["loop devices"] * (not Path("/dev/loop-control").exists())
    if missing:
        print(f"error: the emulated AWS needs {', '.join(missing)}", file=sys.stderr)
        return UNFIT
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
