"""A program whose threads all wait for ever. It first has `faulthandler` write their stacks to standard error."""

import faulthandler
import sys
import threading
import time
from collections.abc import Callable

GATE = threading.Lock()


def park() -> None:
    GATE.acquire()


class Store:
    def fetch(self, depth: int) -> None:
        if depth:
            self.fetch(depth - 1)
        park()


def größe() -> None:
    list(park() for _ in "x")  # type: ignore[func-returns-value]


def 等待() -> None:
    größe()


def main() -> None:
    GATE.acquire()
    targets: list[Callable[[], None]] = [lambda: Store().fetch(2), lambda: Store().fetch(150), 等待]
    for target in targets:
        threading.Thread(target=target, daemon=True).start()

    while sum(frame.f_code.co_name == "park" for frame in sys._current_frames().values()) < len(targets):
        time.sleep(0.01)
    # On one line, so that this thread's stack stays as it was written.
    _ = faulthandler.dump_traceback(2), GATE.acquire()  # type: ignore[func-returns-value]


if __name__ == "__main__":
    main()
