"""Fixes the local files of calls: a small one by a copy, and any other by its place."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import math
import os
import sys
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from .._base import system
from .._ship._files import SmallFile, read_small
from .values.spool import Spool, Spooled

#: The most bytes of a path on Linux.
MAX_PATH_BYTES = 4096


@dataclass(frozen=True)
class Root:
    """A directory or a file that is read when its calls are sent, as their submit found it."""

    #: The absolute path as the user wrote it, and the one without links, from which it is read.
    given: str
    path: str
    #: Its device and inode; none if it was missing.
    identity: tuple[int, int] | None
    changed_ns: int = field(compare=False)

    @staticmethod
    def at(given: str, *, keeps_name: bool = False) -> Root:
        """Looks at an absolute path. With `keeps_name`, a link at its end stays, since installers go by the name."""
        path = (
            os.path.join(resolved(os.path.dirname(given)), os.path.basename(given)) if keeps_name else resolved(given)
        )
        try:
            found = os.stat(path)
        except OSError:
            return Root(given, path, None, 0)
        return Root(given, path, (found.st_dev, found.st_ino), system.changed_ns(found))

    def is_replaced(self) -> bool:
        """Whether the path now leads to something else, as after a parent directory was renamed."""
        return Root.at(self.path).identity != self.identity


#: A local input.
Local = SmallFile | Root


class Copies:
    """The copies of small inputs, on disk: waiting calls may each have another version. Safe to use from any thread."""

    def __init__(self, max_bytes: float = math.inf) -> None:
        """Once `max_bytes` are copied, a small file counts as a large one."""
        self._room_bytes = max_bytes
        self._spool = Spool()
        self._contents: weakref.WeakValueDictionary[bytes, Spooled] = weakref.WeakValueDictionary()

    def take(self, given: str) -> Local:
        """The input at an absolute path, as it is now. Raises `InvalidArgument` if it can't be read."""
        source = Path(given)
        content = read_small(source) if self._room_bytes > 0 else None
        if content is None:
            return Root.at(given)

        digest = hashlib.sha256(content).digest()
        spooled = self._contents.get(digest)
        if spooled is None:
            spooled = self._contents.setdefault(digest, self._spool.add([content]))
            self._room_bytes -= len(content)
        return SmallFile(digest, system.is_executable(source), source, len(content), spooled.pieces)


def to_send(local: Local) -> SmallFile | Path:
    """An input in the form that archives take."""
    return Path(local.path) if isinstance(local, Root) else local


def current_directory() -> str:
    """The current directory; empty if it was deleted.

    `os.getcwd` releases the GIL. Threads would then take turns at each submit, and send many small jobs.
    """
    if (getcwd := _getcwd_with_gil()) and (path := getcwd()):
        return os.fsdecode(path)
    try:
        return os.getcwd()
    except FileNotFoundError:
        return ""


@functools.cache
def _getcwd_with_gil() -> Callable[[], bytes | None] | None:
    """The C library's function, on Linux. A Python may lack `ctypes`, or be linked statically."""
    try:
        import ctypes

        getcwd = ctypes.PyDLL(None).getcwd if sys.platform == "linux" else None
    except (ImportError, OSError, AttributeError):
        return None
    if getcwd is None:
        return None

    # The result is copied before the GIL is released, so threads can share the buffer.
    getcwd.restype = ctypes.c_char_p
    return functools.partial(getcwd, ctypes.create_string_buffer(MAX_PATH_BYTES), ctypes.c_size_t(MAX_PATH_BYTES))


def resolved(path: str) -> str:
    """An absolute path without links. Linux finds it several times faster than `realpath`, and each submit asks."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            descriptor = os.open(path, os.O_PATH)
            try:
                return os.readlink(f"/proc/self/fd/{descriptor}")
            finally:
                os.close(descriptor)
    return os.path.realpath(path)
