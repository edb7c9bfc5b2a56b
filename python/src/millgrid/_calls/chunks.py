"""The number of calls per task: as many as take about a second."""

from __future__ import annotations

import time
from collections import deque

from . import payload
from .calls import Call, Line

#: The target duration of a task of small calls: starting an interpreter takes a tenth of it.
TASK_SECONDS = 1.0
#: The most tasks of one job.
TASKS_IN_A_JOB = 10_000


def next_tasks(line: Line, slots: int) -> list[list[Call]]:
    """Takes the calls of one job off a line, by task: all alike in what of their arguments lies on S3.

    Args:
        slots: How many calls the grid can run at once.
    """
    waiting = [call for call in line.calls if not call.future.done() and not call.dropped]
    large = bool(waiting) and bool(waiting[0].key)
    shared = waiting[0].shared if waiting else ()
    unlike = (at for at, call in enumerate(waiting) if bool(call.key) != large or call.shared != shared)
    count = next(unlike, len(waiting))
    if line.chunk:
        chunk = line.chunk
    elif line.seconds is None:
        chunk = 1
        line.min_probes = 2 * slots
        count = min(count, max(line.min_probes, len(line.probes)))
    else:
        fair = -(-count // (2 * slots))
        chunk = max(1, min(fair, int(TASK_SECONDS / max(line.seconds, 1e-6))))
    tasks: list[list[Call]] = []
    size = 0
    for call in waiting[:count]:
        # An argument on S3 is a task of its own.
        if not tasks or len(tasks[-1]) >= chunk or size + len(call.arguments) > payload.ROW_BYTES or large:
            if len(tasks) >= TASKS_IN_A_JOB:
                break
            tasks.append([])
            size = 0
        tasks[-1].append(call)
        size += len(call.arguments) + 16
    if not line.chunk and line.seconds is None:
        line.probes += [call for (call,) in tasks]
        line.probed_at = time.monotonic()
    taken = {id(call) for task in tasks for call in task}
    line.calls = deque(call for call in waiting if id(call) not in taken)
    return tasks
