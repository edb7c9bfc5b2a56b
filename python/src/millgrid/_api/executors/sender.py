"""An executor's calls on their way to the grid."""

from __future__ import annotations

import itertools
import math
import time
from collections import deque
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any

from ..._base import upload_clock
from ..._base._wire import CALLS_VARIABLE, SUBMIT_JOB, jobs, request_id
from ..._calls import arguments, payload, reuse, s3_access, sizes
from ..._calls.answers.parts import LABEL
from ..._calls.arguments import TaskArguments
from ..._calls.call_setup import CallSetup
from ..._calls.job_spec import TaskShape
from ..._calls.options import FixedOptions
from ..._ship.archives import Record
from ..._transfer.patience import patiently
from ..._transfer.threads import Crew, shielded
from .calls import Call, Job, Line, Task
from .chunks import next_tasks
from .receiver import Receiver

if TYPE_CHECKING:
    pass

#: A shorter call takes less time than its own job would.
QUICK_SECONDS = 0.02
#: The time for which facts about workers are cached.
WORKERS_SECONDS = 10.0
#: The most waiting calls whose large arguments are uploaded with those of an earlier job.
CALLS_AHEAD = 512


class Sender(Receiver):
    """Turns waiting calls into jobs, on one thread."""

    @patiently()
    def _dispatch(self) -> None:
        while True:
            ready = self._next_line()
            if ready is None:
                self._readers.shutdown(wait=False)
                self._watch.stop()
                return
            if self._has_given_up():
                with self._changed:
                    unsent, ready.calls = ready.calls, deque()
                self._elsewhere(self._abandon, list(unsent))
                continue
            tasks: list[list[Call]] = []
            try:
                slots = self._known_slots(ready.setup.options)
                with self._changed:
                    tasks = self._take(ready, slots)
                if tasks:
                    self._uploads.run(self._send, ready, tasks)
            except BaseException as error:
                calls = [call for chunk in tasks for call in chunk]
                if not calls:
                    # Nothing was taken: the grid can't be asked, and the next try would come to the same.
                    with self._changed:
                        calls = list(ready.calls)
                        ready.calls.clear()
                self._fail(calls, error)

    def _next_line(self) -> Line | None:
        """Waits for a line whose calls may be sent; none once the executor's work is over."""
        with self._changed:
            while self._open_calls or not self._is_ending():
                if 0 < self._max_running <= len(self._open_tasks):
                    self._has_work.wait()
                elif ready := self._ready_lines():
                    return min(ready, key=lambda line: line.calls[0].number)
                else:
                    times = [at for line in self._lines.values() if (at := line.ready_at()) is not None]
                    self._has_work.wait(min(times) - time.monotonic() if times else None)

            if not self._shutdown:
                # A later call needs a new dispatcher, which tells it that the client is closed.
                self._dispatcher = None
            return None

    def _ready_lines(self) -> list[Line]:
        now = time.monotonic()
        return [line for line in self._lines.values() if (at := line.ready_at()) is not None and at <= now]

    def _take(self, line: Line, slots: int) -> list[list[Call]]:
        """The next tasks of a line."""
        if self._has_given_up():
            return []
        if limit := self._max_running:
            # Calls start in the order of their submits. Quick ones may overtake, or each would need its own job.
            may_overtake = limit > 1 and line.seconds is not None and line.seconds < QUICK_SECONDS
            others = (other.calls[0].number for other in self._ready_lines() if other is not line)
            before = math.inf if may_overtake else min(others, default=math.inf)
            tasks = next_tasks(line, min(slots, limit), limit - len(self._open_tasks), before)
        else:
            tasks = next_tasks(line, slots)
        for task in tasks:
            for call in task:
                call.sending = True
        return tasks

    def _known_slots(self, options: FixedOptions) -> int:
        """The number of calls with these options that the grid can run at once."""
        asked = options.resources
        at, known_for, slots = self._slots
        if at < time.monotonic() or known_for != asked:
            slots = 0
            for worker in self._client._recent_workers():
                fits = [worker.cpu_milli // max(1, asked.cpu_milli)]
                fits += [worker.memory_mib // asked.memory_mib] if asked.memory_mib else []
                fits += [worker.gpus // asked.gpus] if asked.gpus else []
                slots += min(fits)
            slots = max(1, slots)
            self._slots = (time.monotonic() + WORKERS_SECONDS, asked, slots)
        return slots

    def _send(self, line: Line, chunks: list[list[Call]]) -> None:
        upload_clock.again_if_dropped(lambda: self._send_once(line, chunks))

    def _send_once(self, line: Line, chunks: list[list[Call]]) -> None:
        client = self._client
        options = line.setup.options
        upload = self._begin_upload(line, chunks)
        alone = all(len(chunk) == 1 for chunk in chunks) or bool(options.given.get("retries"))
        # A reused task must look the same in every job, whatever else is in it.
        gathers = options.reuses and line.chunk > 1 and not chunks[0][0].key
        copies = line.function.copies and not line.chunk
        attachments = self._files.for_job(line, [call for chunk in chunks for call in chunk])
        shape = TaskShape(alone=alone, copies=copies, chunks=gathers)
        spec = self._specs.make(line, shape, attachments)
        spec.labels[LABEL] = self.id
        if spec.max_failures:
            spec.max_failures = max(1, spec.max_failures - self._failures)
        client._resolve_worker_names([spec])
        if upload is not None:
            self._watch.begin()
            upload.result()
        self._add_calls(spec, line.setup, chunks, gathers)
        s3_access.drop_result_output(client, spec)
        begun = self._watch.begin()
        job = Job(line, [])
        with shielded():
            known = client._grid.call(SUBMIT_JOB, jobs.SubmitJobRequest(request_id=request_id(), spec=spec))
        client._budget_warnings.log(known.budget_warnings)
        client._storage_warnings.log(known.storage_warnings)
        with self._changed:
            job.job_id, job.open = known.id, len(chunks)
            for index, chunk in enumerate(chunks):
                task = Task(job, index, chunk)
                job.tasks.append(task)
                self._open_tasks.add(task)
                for call in chunk:
                    call.task, call.sending = task, False
            self._notify()
        job.subscription = self._watch.follow(known.id, lambda change: self._news(job, change), begun)
        if job.open == 0:
            job.subscription.close()

    def _add_calls(self, spec: jobs.JobSpec, setup: CallSetup, chunks: list[list[Call]], gathers: bool) -> None:
        spec.env[CALLS_VARIABLE] = sizes.encode(map(len, chunks))
        firsts = [chunk[0] for chunk in chunks]
        own_inputs = [self._files.own_inputs_of(call, setup, index) for index, call in enumerate(firsts)]
        tasks = [
            TaskArguments([call.arguments for call in chunk], chunk[0].key, chunk[0].shared, chunk[0].parameters, own)
            for chunk, own in zip(chunks, own_inputs, strict=True)
        ]

        needs_row = setup.options.has_own_files or setup.options.reuses
        is_plain = len(tasks) == 1 and not arguments.values_of(tasks) and not needs_row
        if is_plain and len(row := payload.row(tasks[0].calls)) <= payload.ALONE_BYTES:
            # A row of an array is stored before the job is submitted: one round of the grid more than this.
            spec.env["MILLGRID_ENTRY"] = row
            return

        has_chunks = gathers or any(len(chunk) > 1 for chunk in chunks)
        record = Record()
        arguments.add(self._client, spec, tasks, setup, record, chunks=has_chunks)
        self._files.warn_of_own_inputs(record, firsts, own_inputs)

    def _begin_upload(self, line: Line, chunks: list[list[Call]]) -> Future[Any] | None:
        """Uploads the calls' large arguments, if they have any, while their job is prepared."""
        values = [value for chunk in chunks for value in chunk[0].values]
        if not values:
            return None

        with self._changed:
            ahead = [value for call in itertools.islice(line.calls, CALLS_AHEAD) for value in call.values]
        shared = reuse.shared_of(self._client, line.setup.options.given)
        return Crew().start(shared.upload, values, ahead)
