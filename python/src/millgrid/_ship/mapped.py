"""Finds the files that this process has mapped for writing. Such a write may leave a file's times as they are."""

from __future__ import annotations

import contextlib
import os
import re
import sys

#: A line of `/proc/self/maps` for a shared, writable mapping: its inode and its path.
_WRITABLE = re.compile(rb" .w.s \S+ \S+ (\d+) +(/.*)")


def inodes() -> frozenset[int]:
    """Their inodes; none on other systems than Linux."""
    found: set[int] = set()
    for inode, path in set(_WRITABLE.findall(_mappings())):
        if not path.endswith(b" (deleted)"):
            found.add(int(inode))
            # An overlay lists the inode of the file below it.
            with contextlib.suppress(OSError):
                found.add(os.stat(path).st_ino)
    return frozenset(found)


def _mappings() -> bytes:
    if sys.platform == "linux":
        with contextlib.suppress(OSError), open("/proc/self/maps", "rb") as file:
            return file.read()
    return b""
