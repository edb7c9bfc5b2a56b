"""Python code as a zip that workers can import from."""

from __future__ import annotations

import io
import zipfile
from collections.abc import Mapping
from pathlib import Path

from ..ignore import is_by_product

#: Endings of files that Python imports from a zip, or that no program reads. Any other file is data that a package
#: opens beside its code, so that its archive is unpacked on the worker.
IMPORTED = frozenset({".py", ".pyi", ".typed"})
#: Endings of code that is compiled for one kind of machine.
COMPILED = frozenset({".so", ".pyd", ".dylib"})


def below(path: Path, own_name: str | None = None) -> dict[str, Path]:
    """The files of a package or a module, by their names in an archive. These begin with the path's, or `own_name`."""
    own_name = path.name if own_name is None else own_name
    if path.is_file():
        return {own_name: path}
    found = {}
    for file in sorted(path.rglob("*")):
        name = own_name / file.relative_to(path)
        inner = name.parts[1:]
        is_in_cache = "__pycache__" in inner or any(part.startswith(".") for part in inner[:-1])
        if file.is_file() and not is_in_cache and not is_by_product(file.name, is_directory=False):
            found[name.as_posix()] = file
    return found


def pack(files: Mapping[str, Path]) -> bytes:
    """A zip of files; nothing where there are none. The same content makes the same zip, which is then stored once."""
    if not files:
        return b""
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, file in sorted(files.items()):
            info = zipfile.ZipInfo(name)
            info.compress_type = zipfile.ZIP_DEFLATED
            archive.writestr(info, file.read_bytes())
    return packed.getvalue()


def endings(archive: bytes) -> set[str]:
    """The endings of the files in a zip, but for those that describe a distribution."""
    if not archive:
        return set()
    names = map(Path, zipfile.ZipFile(io.BytesIO(archive)).namelist())
    return {name.suffix for name in names if not name.parts[0].endswith(".dist-info")}
