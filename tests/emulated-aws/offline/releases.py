"""Tarballs and wheels whose programs are only an ELF header and a version."""

from __future__ import annotations

import functools
import hashlib
import io
import json
import subprocess
import tarfile
import zipfile

from emulator.hardware import PROGRAMS as NAMES
from programs import PROGRAMS

#: Each architecture's ELF machine, and its name in a wheel's tag.
MACHINES = {"amd64": (62, "x86_64"), "arm64": (183, "aarch64")}


@functools.cache
def own_release():
    return subprocess.check_output([f"{PROGRAMS}/millgrid", "--version"], text=True).strip().removeprefix("millgrid ")


def version():
    return own_release().split()[0]


def program(architecture, release=None):
    header = b"\x7fELF\2\1\1" + bytes(11) + bytes([MACHINES[architecture][0]]) + bytes(45)
    return header + (release or own_release()).encode()


def tarball(dist, architecture, release=None):
    stem, content = f"millgrid-{version()}-{architecture}", program(architecture, release)
    dist.mkdir(exist_ok=True)
    with tarfile.open(path := dist / f"{stem}.tar.gz", "w:gz") as archive:
        for name in NAMES:
            entry = tarfile.TarInfo(f"{stem}/bin/{name}")
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
        archive.addfile(tarfile.TarInfo(f"{stem}/share/bash-completion/completions/millgrid"))
    write_checksums(dist)
    return path


def wheel(dist, architecture):
    stem = f"millgrid_bin-{version()}"
    path = dist / f"{stem}-py3-none-manylinux_2_28_{MACHINES[architecture][1]}.whl"
    dist.mkdir(exist_ok=True)
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
        for name in NAMES:
            archive.writestr(f"{stem}.data/scripts/{name}", program(architecture))
    write_checksums(dist)
    return path


def write_checksums(dist):
    lines = [f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in dist.glob("millgrid*")]
    (dist / "SHA256SUMS").write_text("".join(lines))


def record_install(prefix, dist):
    """Writes what pip records when it installs the macOS wheel from `dist`."""
    record = prefix / f"lib/python3.13/site-packages/millgrid_bin-{version()}.dist-info/direct_url.json"
    record.parent.mkdir(parents=True)
    record.write_text(json.dumps({"url": (dist / f"millgrid_bin-{version()}-py3-none-macosx_11_0_arm64.whl").as_uri()}))
