"""Streams archives in pieces. The same files always give the same bytes, so an archive is stored once."""

from __future__ import annotations

import io
import os
import stat
import tarfile
import zipfile
from collections.abc import Iterable, Iterator

from .listing import Entry

_PIECE_BYTES = 1 << 20
_END = bytes(2 * tarfile.BLOCKSIZE)


class ChangedError(Exception):
    """A file changed while it was read."""


def of_entries(entries: Iterable[Entry]) -> Iterator[bytes]:
    """A tar of these entries, without times and owners."""
    for entry in entries:
        if stat.S_ISDIR(entry.mode):
            yield _header(entry.name, tarfile.DIRTYPE, entry.mode)
        elif stat.S_ISLNK(entry.mode):
            yield _header(entry.name, tarfile.SYMTYPE, entry.mode, target=os.readlink(entry.path))
        else:
            yield _header(entry.name, tarfile.REGTYPE, entry.mode, entry.size)
            yield from content(entry)
            yield bytes(-entry.size % tarfile.BLOCKSIZE)
    yield _END


def of_zip(packed: bytes) -> Iterator[bytes]:
    """A tar of the files in a zip."""
    directories: set[str] = set()
    with zipfile.ZipFile(io.BytesIO(packed)) as archive:
        for name in archive.namelist():
            parts = name.split("/")
            for parent in ("/".join(parts[:depth]) for depth in range(1, len(parts))):
                if parent not in directories:
                    directories.add(parent)
                    yield _header(parent, tarfile.DIRTYPE, 0o755)
            data = archive.read(name)
            yield _header(name, tarfile.REGTYPE, 0o644, len(data)) + data + bytes(-len(data) % tarfile.BLOCKSIZE)
    yield _END


def content(entry: Entry) -> Iterator[bytes]:
    """The bytes of a file, up to the size that it was listed with.

    Raises:
        ChangedError: The file has become shorter.
    """
    left = entry.size
    with entry.path.open("rb") as file:
        while left:
            piece = file.read(min(left, _PIECE_BYTES))
            if not piece:
                raise ChangedError
            left -= len(piece)
            yield piece


def _header(name: str, kind: bytes, mode: int, size: int = 0, target: str = "") -> bytes:
    header = tarfile.TarInfo(name)
    header.type, header.mode, header.size, header.linkname = kind, mode & 0o777, size, target
    return header.tobuf(tarfile.GNU_FORMAT, "utf-8", "surrogateescape")
