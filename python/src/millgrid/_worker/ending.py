"""The end of a task's process: files are flushed and exit handlers run, within a time limit.

A part of the program that tasks run (see `runner.py`).
"""

from __future__ import annotations

import io
import os
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import NoReturn

    from .runner import flush

#: The running exit handler is interrupted at this interval, so that the others get their turn.
INTERRUPT_SECONDS = 1
#: The time limit for all exit handlers, including those that can't be interrupted.
END_SECONDS = 5


class ExitTimeout(BaseException):
    """Interrupts a slow exit handler. `except Exception` doesn't catch it."""


def shut_down(leave: Callable[[], NoReturn]) -> NoReturn:
    """Does the work of an interpreter's exit without joining threads, then calls `leave`, maybe on another thread."""
    import _thread
    import atexit

    # Importing `signal` would load `enum` in every task.
    signal = __import__("_signal")

    def interrupt(*_: object) -> None:
        raise ExitTimeout("millgrid stopped a slow exit handler; finish this work before the function returns")

    def leave_at_time_limit() -> None:
        time.sleep(END_SECONDS)
        signal.alarm(0)
        leave()

    flush_files()
    try:
        _thread.start_new_thread(leave_at_time_limit, ())
    except RuntimeError:
        # The task is at its limit of threads. The interrupts still work.
        pass
    # As in Python, threading's handlers come first: they stop the pools whose processes `multiprocessing` then joins.
    pool_handlers = getattr(sys.modules.get("threading"), "_threading_atexits", ())
    for handler in (*reversed(pool_handlers), atexit._run_exitfuncs, flush):
        try:
            signal.signal(signal.SIGALRM, interrupt)
            signal.setitimer(signal.ITIMER_REAL, INTERRUPT_SECONDS, INTERRUPT_SECONDS)
            try:
                handler()
            finally:
                signal.alarm(0)
        except BaseException:
            # The calls are answered, so a handler can't change the task's result.
            continue
    flush_files(final=True)
    leave()


def flush_files(*, final: bool = False) -> None:
    """Flushes open regular files. Pipes and sockets are left out, because they could block.

    Args:
        final: Also close compressed files, which writes their trailers.
    """
    import gc

    folder = "/proc/self/fd/"
    names = os.listdir(folder) if os.access(folder, os.R_OK) else ()
    descriptors = {int(name) for name in names if int(name) > 2 and os.path.isfile(folder + name)}
    if not descriptors:
        return
    gc.unfreeze()
    # The base class in C is much faster to test for than the abstract one.
    base = io.IOBase.__mro__[1]
    files = [one for one in gc.get_objects() if issubclass(type(one), base)]
    # Outer layers first: text, then compression, then buffers.
    files.sort(key=lambda file: (not isinstance(file, io.TextIOBase), type(file).__module__ == "_io"))
    for file in files:
        try:
            if file.fileno() in descriptors:
                file.flush()
                if final and type(file).__module__ in ("gzip", "bz2", "lzma"):
                    file.close()
        except Exception:
            # The file is closed, or has no descriptor.
            continue
