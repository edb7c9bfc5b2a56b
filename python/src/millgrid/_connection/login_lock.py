"""The lock on the user's configuration file and the logins beside it.

The command line takes it too (`cli/base/src/connection/config/lock.rs`).
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator
from pathlib import Path

from .._base import system
from .._errors import ConfigurationError

_NAME = ".config/millgrid/.lock"
#: A holder only writes a few small files, so one that takes longer is stopped or hangs.
_WRITER_SECONDS, _READER_SECONDS = 10.0, 2.0
_PAUSE_SECONDS = 0.01


@contextlib.contextmanager
def for_writing(path: Path) -> Iterator[None]:
    """Waits until no other program reads or changes the user's files, if `path` is one of them.

    Raises:
        ConfigurationError: The lock isn't free in time.
    """
    lock = _lock_file(path)
    with _holding(lock, _WRITER_SECONDS, creates=True) as is_free:
        if not is_free:
            hint = "end the other login, and try again"
            raise ConfigurationError(f"another program holds the lock `{lock}`", hint=hint)
        yield


def for_reading(path: Path) -> contextlib.AbstractContextManager[bool]:
    """Waits briefly for a login that is being written, so that its key and its certificate are read together."""
    return _holding(_lock_file(path), _READER_SECONDS, creates=False)


def _lock_file(path: Path) -> Path | None:
    home = system.home()
    lock = home.absolute() / _NAME if home else None
    return lock if lock and path.absolute().is_relative_to(lock.parent) else None


@contextlib.contextmanager
def _holding(lock: Path | None, seconds: float, *, creates: bool) -> Iterator[bool]:
    """Yields whether the caller has its turn. Where there are no locks, it always has."""
    with contextlib.ExitStack() as held:
        is_free = True
        with contextlib.suppress(OSError):
            if lock is not None:
                if creates:
                    lock.parent.mkdir(parents=True, exist_ok=True)
                # NFS locks only files that are open for writing.
                descriptor = os.open(lock, os.O_WRONLY | (os.O_CREAT if creates else 0), 0o666)
                held.callback(os.close, descriptor)

                is_free = _take(descriptor, seconds)
                held.callback(system.unlock, descriptor)
        yield is_free


def _take(descriptor: int, seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    while not system.try_lock(descriptor):
        if time.monotonic() >= deadline:
            return False
        time.sleep(_PAUSE_SECONDS)
    return True
