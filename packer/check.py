#!/usr/bin/env python3
"""Proves that this machine is the image that it is to be. Run as root, inside of it; exit code 1 if anything doesn't hold."""

import pathlib
import pwd
import shutil
import subprocess
import sys

PROGRAMS = ["millgrid", "millgrid-coordinator", "millgrid-worker", "millgrid-machine", "uv", "micromamba", "pixi"]
TOOLS = ["blkid", "g++", "gcc", "git", "make", "mdadm", "mkfs.ext4", "mkfs.xfs", "mount.efs", "mount.nfs4", "nft"]
UNITS = sorted(path.name for path in pathlib.Path("/etc/systemd/system").glob("millgrid-*.service"))


def run(*command):
    """Whether a command succeeds, and what it says if it doesn't."""
    ended = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=60, check=False)
    return ended.returncode == 0, ended.stdout.decode(errors="replace").strip()


def is_enabled(unit):
    state = run("systemctl", "is-enabled", unit)[1].splitlines()
    return state[-1:] == ["enabled"], " ".join(state)


def has_user(name):
    try:
        return pwd.getpwnam(name).pw_uid < 1000, "it isn't a system's user"
    except KeyError:
        return False, "there is no such user"


def is_empty(path):
    path = pathlib.Path(path)
    left = list(path.iterdir()) if path.is_dir() else path.read_bytes() if path.exists() else []
    return not left, str(left)


def checks():
    """Each a sentence, and whether it holds."""
    for program in PROGRAMS:
        yield f"{program} runs here", run(f"/usr/local/bin/{program}", "--version")
    for tool in TOOLS:
        yield f"{tool} is there", (shutil.which(tool) is not None, "install its package")
    for unit in UNITS:
        if "[Install]" in pathlib.Path("/etc/systemd/system", unit).read_text():
            yield f"{unit} starts at boot", is_enabled(unit)
    yield "there are units", (len(UNITS) >= 4, str(UNITS))
    yield "the units are right", run("systemd-analyze", "verify", *UNITS)
    yield "tasks can be kept from the metadata", run("nft", "--check", "--file", "/etc/nftables/millgrid.nft")
    yield "so can accounts", run("nft", "--check", "--file", "/etc/nftables/millgrid-accounts.nft")
    yield "coordinators have a user", has_user("millgrid")
    yield "no configuration is in the image", is_empty("/etc/millgrid")
    yield "each machine makes an id of its own", is_empty("/etc/machine-id")
    yield "nothing of the upload is left", is_empty("/tmp/millgrid")


def main():
    failed = 0
    for sentence, (holds, why) in checks():
        print(f"{'ok  ' if holds else 'FAIL'} {sentence}{'' if holds else ': ' + why}")
        failed += not holds
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()
