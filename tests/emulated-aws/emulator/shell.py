"""Commands, threads and waits."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


class Failed(Exception):
    """A command failed, or a condition never held."""


def run(*words: object) -> str:
    """The standard output of a command that must succeed."""
    command = [str(word) for word in words]
    ended = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, check=False)
    if ended.returncode != 0:
        raise Failed(f"`{' '.join(command)}` ended with {ended.returncode}: {ended.stderr}")
    return ended.stdout


def until(what: str, condition: Callable[[], T], seconds: float = 600, pause: float = 1) -> T:
    """The first true value of `condition`. A command that fails meanwhile counts as false."""
    deadline, last = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except Failed as failure:
            last = f"; last of all {failure}"
        time.sleep(pause)
    raise Failed(f"not within {seconds} s: {what}{last}")


def repeat(work: Callable[[], object], pause: float, stop: threading.Event | None = None) -> None:
    """Calls `work` on a thread until `stop` is set. An exception is a bug in the emulator, and ends the process."""
    stop = stop or threading.Event()

    def loop() -> None:
        try:
            while not stop.is_set():
                work()
                stop.wait(pause)
        except Exception:
            traceback.print_exc(file=sys.__stderr__)
            os._exit(3)

    threading.Thread(target=loop, daemon=True).start()
