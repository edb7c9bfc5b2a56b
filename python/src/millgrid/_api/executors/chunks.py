"""The number of calls per task: as many as take about a second."""

from __future__ import annotations

import math
import time

from ..._calls import payload
from ..._calls.local_files import Local
from ..._calls.values.shared import Value
from .calls import Call, Line

#: The target duration of a task of small calls: starting an interpreter takes a tenth of it.
TASK_SECONDS = 1.0
#: Where each task runs the initializer, tasks last ten times as long as that, up to this duration.
MAX_TASK_SECONDS = 60.0
#: The most tasks of one job.
TASKS_IN_A_JOB = 10_000
#: A job takes no more tasks once their files have this size, so that calls start while later ones are uploaded.
JOB_BYTES = 64 << 20


def next_tasks(line: Line, slots: int, room: int = TASKS_IN_A_JOB, before: float = math.inf) -> list[list[Call]]:
    """Takes the calls of one job off a line, by task: all alike in what of their arguments lies on S3.

    Args:
        slots: How many calls the grid can run at once.
        room: The most tasks to take.
        before: Only calls with a lower `Call.number` are taken.
    """
    task_seconds = max(TASK_SECONDS, min(10 * line.reload_seconds, MAX_TASK_SECONDS))
    # Calls further back can't change the result, and a limited executor comes here for every task.
    longest = line.chunk or (1 if line.seconds is None else max(1, int(task_seconds / max(line.seconds, 1e-6))))
    horizon = longest * max(room, 2 * slots)
    waiting: list[Call] = []
    own_inputs: dict[str, Local] = {}
    while line.calls and len(waiting) < horizon and line.calls[0].number < before:
        call = line.calls[0]
        if waiting and (bool(call.key), len(call.shared)) != (bool(waiting[0].key), len(waiting[0].shared)):
            break
        # Two versions of a file would change the form of all tasks, which `reuse` goes by.
        if call.own_inputs and any(own_inputs.setdefault(one.name, one.local) != one.local for one in call.own_inputs):
            break
        line.calls.popleft()
        if not call.future.done() and not call.dropped:
            waiting.append(call)
        elif call.executor is not None and call.future.done():
            # Its user has cancelled or set the future.
            call.executor._forget([call])
    large = bool(waiting) and bool(waiting[0].key)
    count = len(waiting)
    if line.chunk or large:
        chunk = line.chunk
    elif line.seconds is None:
        chunk = 1
        line.min_probes = 2 * slots
        count = min(count, max(line.min_probes, len(line.probes)))
    else:
        fair = -(-count // (2 * slots))
        chunk = max(1, min(fair, longest))
    tasks: list[list[Call]] = []
    size = 0
    # The parts that all calls have in common are uploaded once, so they are no reason for another job.
    files: set[Value] = set(waiting[0].shared if waiting else ())
    file_bytes = 0
    for call in waiting[:count]:
        # An argument on S3 is a task of its own.
        has_other_files = large or not tasks or call.shared != tasks[-1][0].shared
        if has_other_files or len(tasks[-1]) >= chunk or size + len(call.arguments) > payload.ROW_BYTES:
            if len(tasks) >= min(room, TASKS_IN_A_JOB) or file_bytes >= JOB_BYTES:
                break
            new_files = set(call.values) - files
            files |= new_files
            file_bytes += sum(file.size for file in new_files)
            tasks.append([])
            size = 0
        tasks[-1].append(call)
        size += len(call.arguments) + 16
    if not line.chunk and not large and line.seconds is None:
        line.probes += [call for (call,) in tasks]
        line.probed_at = time.monotonic()
    line.calls.extendleft(reversed(waiting[sum(map(len, tasks)) :]))
    return tasks
