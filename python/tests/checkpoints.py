"""Callables with checkpoints, for submitit: workers import this module."""

from __future__ import annotations

import time
from typing import Any

import submitit


class Steps(submitit.helpers.Checkpointable):
    """Makes a step in each attempt, and waits for the end of its time."""

    def __init__(self, *done: int | None) -> None:
        self.done = list(done)
        self.learned = b""

    def __call__(self, steps: int) -> list[int | None]:
        self.done.append(len(self.done) + 1)
        # More than other exceptions may have with them.
        self.learned += b"x" * (5 << 20)
        if len(self.done) < steps:
            print("waiting for the time limit")
            time.sleep(600)
        return self.done

    def checkpoint(self, steps: int) -> Any:
        return None if None in self.done else submitit.helpers.DelayedSubmission(self, steps)
