"""A `concurrent.futures.Executor` whose calls run on the grid.

Calls wait here only until the next submit is under way: what has gathered meanwhile becomes one array job. How many
calls a task has follows from how long they take: the first few of a function are sent alone, and the others when it is
known. A task's answers are read when the grid has recorded its end, so that what a future returns is what the grid
says, whatever leader or worker was lost on the way.
"""

from __future__ import annotations

import contextlib
import contextvars
import itertools
import math
import operator
import os
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import CancelledError, Executor, ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from html import escape
from types import TracebackType
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from .. import _watch
from .._errors import MillgridError, ResultLost
from .._group import Group
from .._notice import logger
from .._spec import add_rows
from .._wire import CALLS_VARIABLE, RETRY_JOB, SUBMIT_JOB, jobs, request_id
from . import payload, results, sizes
from .calls import Call, GridFuture, Job, Line, Task, set_running, settle, settle_quietly
from .chunks import next_tasks
from .output import TaskStreams
from .parameters import CALL, Parameters
from .parts import LABEL
from .payload import CallOptions, Pickled, Snapshot, function_name
from .recall import recall
from .snapshots import LARGE_FUNCTION_BYTES, Snapshots
from .specs import Specs

if TYPE_CHECKING:
    from .._client import Client

P = ParamSpec("P")
T = TypeVar("T")

#: Calls of one `map` that are on their way at once, unless its caller says otherwise.
WINDOW = 20_000
#: An input of known length is submitted whole, up to this length and size. A future takes about 2 KB more.
MAX_WHOLE, MAX_WHOLE_BYTES = 1_000_000, 1 << 30
#: A shorter call takes less time than its own job would.
QUICK_SECONDS = 0.02
#: The time for which facts about workers are cached.
WORKERS_SECONDS = 10.0

#: Python 3.12 starts no thread any more once a program has reached its end. There, the watch of an executor's jobs
#: begins before its first call is sent, which waits for it so long.
EARLY_SECONDS = 1.0 if sys.version_info[:2] == (3, 12) else 0.0

#: All executors of this process, which doesn't exit before their calls have ended.
_EXECUTORS: weakref.WeakSet[GridExecutor] = weakref.WeakSet()
#: The attribute `executor` names the executor whose callbacks the present thread runs.
_SETTLING = threading.local()


class GridExecutor(Executor):
    """An executor whose calls run on the grid, made by `Client.executor`. Safe to use from any thread."""

    def __init__(self, client: Client, options: CallOptions) -> None:
        self._client = client
        self._options = options
        lock = threading.RLock()
        self._changed = threading.Condition(lock)
        #: The dispatcher waits for this alone, so that the end of a call doesn't wake it for nothing.
        self._has_work = threading.Condition(lock)
        self._lines: dict[tuple[Snapshot, object, int, str], Line] = {}
        self._snapshots = Snapshots(client)
        #: The duration of a call by `Line.timing_key`, so that a changed global needs no new probes.
        self._seconds: dict[tuple[str, int, str], float] = {}
        self._open_calls: set[Call] = set()
        self._numbers = itertools.count()
        #: `max_running` and `max_failures` count the tasks of all jobs.
        self._open_tasks: set[Task] = set()
        self._failures = 0
        #: The function of each `map` whose default window has held back a part of its input.
        self._unread: dict[object, str] = {}
        self._shutdown = False
        self._pid = os.getpid()
        self._dispatcher: threading.Thread | None = None
        self._readers = ThreadPoolExecutor(results.READERS, "millgrid-results")
        self._slots = (0.0, 1)
        #: The label of the executor's jobs.
        self.id = request_id()[:16]
        self._watch = Group(client._hub, (LABEL, self.id))
        # With these options each task has one call: they are meant for a call, and hold for a task.
        self._single = any(options.get(name) for name in ("time", "retries", "at_most_once", "max_failures"))
        # The calls of a task share its directory, so those that keep files never share a task.
        self._keeps_files = bool(options.get("outputs"))
        self._specs = Specs(client, options)
        self._streams = TaskStreams(client._grid) if options.get("stream_output") else None
        _EXECUTORS.add(self)

    def __repr__(self) -> str:
        return f"<GridExecutor of {self._client!r}: {len(self._open_calls)} calls on their way>"

    def _repr_html_(self) -> str:
        with self._changed:
            running = sum(call.task is not None and call.task.running for call in self._open_calls)
            waiting = len(self._open_calls) - running
        shut = ", shut down" if self._shutdown else ""
        options = escape(", ".join(f"{name}={value!r}" for name, value in self._options.items()))
        return f"<b>millgrid executor</b>({options}){shut}: {waiting} calls waiting, {running} running"

    # The interface of `concurrent.futures.Executor`

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> GridFuture[T]:
        """Sends a call to the grid; returns its future.

        Raises:
            RuntimeError: The executor was shut down.
            Unpicklable: The arguments can't be sent.
        """
        return self._submit(fn, args, kwargs, function_name(fn))

    def _submit(
        self, fn: Callable[..., T], args: tuple[Any, ...], kwargs: dict[str, Any], name: str
    ) -> GridFuture[T]:
        """As `submit`, under another name: the function may only stand for the one that people know."""
        call = self._call(fn, args, kwargs)
        return self._enqueue(self._snapshot(fn), 0, [call], name)[0]

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int | None = None,
        buffersize: int | None = None,
    ) -> Iterator[T]:
        """Calls for each of the arguments; their results in order, as they come.

        Args:
            timeout: Seconds from now on, after which `next` raises `TimeoutError`.
            chunksize: Calls in a task; by default as many as take about a second, and always one with `outputs`.
            buffersize: Calls on their way at once. The iterables are read no further ahead, so that they may be
                longer than memory, or endless; by default all of an input with a length of up to a million, else 20,000.
        """
        if chunksize is not None and chunksize < 1:
            raise ValueError("chunksize must be >= 1")
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer or None")
        if buffersize is not None and buffersize < 1:
            raise ValueError("buffersize must be >= 1")
        self._alive()
        deadline = None if timeout is None else time.monotonic() + timeout
        arguments = zip(*iterables)
        window = buffersize or WINDOW
        length, size = 0 if buffersize else _whole_length(iterables), 0
        snapshot = self._snapshot(fn)
        if isinstance(snapshot, Snapshot) and (snapshot.stored or len(snapshot.code) > LARGE_FUNCTION_BYTES):
            snapshot = replace(snapshot, copies=False)
        key = object()

        def submit_next(count: int) -> list[GridFuture[T]]:
            nonlocal size
            calls = [self._call(fn, args, {}) for args in itertools.islice(arguments, count)]
            size += sum(len(call.arguments) for call in calls)
            if len(calls) == count and not buffersize:
                self._unread[key] = function_name(fn)
            else:
                self._unread.pop(key, None)
            return self._enqueue(snapshot, chunksize or 0, calls)

        waiting = deque(submit_next(window))
        while key in self._unread and len(waiting) <= length and size < MAX_WHOLE_BYTES:
            waiting.extend(submit_next(window))
        return self._results(key, submit_next, waiting, window, deadline)

    def _results(
        self,
        key: object,
        submit_next: Callable[[int], list[GridFuture[T]]],
        waiting: deque[GridFuture[T]],
        window: int,
        deadline: float | None,
    ) -> Iterator[T]:
        refill_at = window - max(1, window // 2)
        try:
            while waiting:
                future = waiting.popleft()
                yield future.result(None if deadline is None else max(0.0, deadline - time.monotonic()))
                del future
                # After a shutdown, further input raises, but only once the submitted calls have been read.
                if len(waiting) <= refill_at and not (self._shutdown and waiting):
                    waiting.extend(submit_next(window - len(waiting)))
                    if len(waiting) < window:
                        refill_at = -1  # The input has ended.
        finally:
            self._unread.pop(key, None)
            if waiting:
                # Nobody reads these results any more. This may be any thread, which happened to collect the iterator:
                # the calls are taken back on another one.
                self._elsewhere(self._take_back, [future._call for future in waiting if future._call is not None])

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Waits for all calls; after Ctrl-C for those that have begun alone, and after another one for none."""
        interrupted = kind is not None and issubclass(kind, KeyboardInterrupt)
        if interrupted:
            self._tell_interrupt("cancelling the calls that haven't started, and waiting for the others")
        self.shutdown(cancel_futures=interrupted)

    def _tell_interrupt(self, action: str) -> None:
        """Says what happens after the first Ctrl-C, if there are calls that it affects."""
        with self._changed:
            running = sum(call.future.running() for call in self._open_calls)
            if not self._open_calls:
                return
        logger.warning("millgrid: %s (%d running); press Ctrl-C again to leave them running", action, running)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Takes no more calls. With `wait`, returns when all have ended.

        Args:
            cancel_futures: Calls that have not begun are cancelled.
        Raises:
            RuntimeError: It would wait for the callback that it was called from.
        """
        with self._changed:
            self._shutdown = True
            calls = list(self._open_calls)
            self._notify()
        try:
            if cancel_futures:
                self._unread.clear()
                _aside(self._take_back, calls)
            self._warn_of_unread()
            if wait:
                self._wait()
        except KeyboardInterrupt:
            self._leave()
            raise

    def _warn_of_unread(self) -> None:
        unread, self._unread = self._unread, {}
        for name in list(unread.values()):
            logger.warning(
                "millgrid: the executor ends before `map` of `%s` has read all of its input, and the remaining calls "
                "never run; read the results inside the `with` block, or pass a `buffersize` above the input's length",
                name,
            )

    def _wait(self) -> None:
        """Waits for the end of all calls and threads."""
        if getattr(_SETTLING, "executor", None) is self:
            raise RuntimeError("shutdown(wait=True) in a callback would wait for itself; pass wait=False")
        self._drain()
        if self._dispatcher is not None and self._dispatcher is not threading.current_thread():
            self._dispatcher.join()
        self._readers.shutdown()

    def _leave(self) -> None:
        """Abandons the calls, so that not even the program's exit waits for them."""
        _EXECUTORS.discard(self)
        with self._changed:
            # Calls that are being taken back end soon.
            count = sum(not call.future.done() and not call.dropped for call in self._open_calls)
        if count:
            calls = "1 call goes" if count == 1 else f"{count} calls go"
            logger.warning("millgrid: %s on; `millgrid ls --label %s=%s` lists their jobs", calls, LABEL, self.id)

    def _drain(self) -> None:
        """Waits until every call has ended."""
        with self._changed:
            self._changed.wait_for(lambda: not self._open_calls)

    def _task_of(self, call: Call, *, wait: bool) -> Task | None:
        """The task that a call was sent in; with `wait`, none only if the call has ended without being sent."""
        with self._changed:
            self._changed.wait_for(lambda: not wait or call.task is not None or call not in self._open_calls)
            return call.task

    def usable(self) -> bool:
        """Whether the executor takes calls in this process."""
        is_spent = self._has_given_up() and all(call.future.done() for call in self._open_calls.copy())
        return not self._shutdown and not is_spent and self._pid == os.getpid()

    # Calls on their way to the grid

    def _alive(self) -> None:
        if self._shutdown:
            raise RuntimeError("cannot schedule new futures after shutdown")
        if self._pid != os.getpid():
            raise RuntimeError("this executor was made before a fork; make another one in the child")

    def _call(self, fn: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Call:
        self._alive()
        future: GridFuture[Any] = GridFuture()
        arguments: Pickled = payload.pickled(args, kwargs, function_name(fn), self._client._shared)
        key, data = "", arguments.data
        if arguments.size > payload.INLINE_BYTES:
            key, data = payload.upload(self._client, arguments), b""
        call = Call(future, data, key, arguments.shared, executor=self, number=next(self._numbers))
        if self._keeps_files:
            call.parameters = Parameters(fn).row(args, kwargs)
        future._call = call
        return call

    def _snapshot(self, fn: Callable[..., Any]) -> Snapshot | MillgridError:
        """The function as it is now, or the error for the futures of its calls."""
        try:
            return self._snapshots.offload(self._snapshots.take(fn))
        except MillgridError as error:
            return error

    def _enqueue(
        self, fn: Snapshot | MillgridError, chunk: int, calls: list[Call], name: str = ""
    ) -> list[GridFuture[Any]]:
        futures = [call.future for call in calls]
        if isinstance(fn, MillgridError):
            for future in futures:
                settle(future, results.Outcome(error=fn))
            return futures
        if not calls:
            return futures
        if self._streams is not None:
            self._streams.context = contextvars.copy_context()
        if EARLY_SECONDS and self._dispatcher is None:
            # An error comes again when calls are sent, and is told to them then.
            with contextlib.suppress(MillgridError):
                self._watch.begin(EARLY_SECONDS)
        with self._changed:
            self._alive()
            line = self._line(fn, chunk, name or fn.name)
            if not line.calls:
                # Further calls don't make a line ready any sooner.
                self._has_work.notify()
            line.calls.extend(calls)
            self._open_calls.update(calls)
            if self._dispatcher is None:
                self._dispatcher = threading.Thread(target=self._dispatch, name="millgrid-calls", daemon=True)
                self._dispatcher.start()
        return futures

    def _line(self, fn: Snapshot, chunk: int, name: str) -> Line:
        chunk = 1 if self._keeps_files or (self._single and not chunk) else chunk
        key = (fn, fn.closure, chunk, name)
        line = self._lines.get(key)
        if line is None:
            if len(self._lines) > 256 or len(fn.code) > LARGE_FUNCTION_BYTES:
                self._lines = {key: line for key, line in self._lines.items() if line.calls}
            line = self._lines[key] = Line(fn, chunk, name)
            line.seconds = self._seconds.get(line.timing_key)
        return line

    def _notify(self) -> None:
        """Wakes the threads that wait for a change, and the dispatcher if it may have work. The caller holds the lock."""
        self._changed.notify_all()
        if self._shutdown or any(line.calls for line in self._lines.values()):
            self._has_work.notify()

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
                slots = self._known_slots()
                with self._changed:
                    tasks = self._take(ready, slots)
                if tasks:
                    self._send(ready, tasks)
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
            while self._open_calls or not self._shutdown:
                if 0 < self._specs.max_running <= len(self._open_tasks):
                    self._has_work.wait()
                elif ready := self._ready_lines():
                    return min(ready, key=lambda line: line.calls[0].number)
                else:
                    times = [at for line in self._lines.values() if (at := line.ready_at()) is not None]
                    self._has_work.wait(min(times) - time.monotonic() if times else None)
            return None

    def _ready_lines(self) -> list[Line]:
        now = time.monotonic()
        return [line for line in self._lines.values() if (at := line.ready_at()) is not None and at <= now]

    def _take(self, line: Line, slots: int) -> list[list[Call]]:
        """The next tasks of a line."""
        if self._has_given_up():
            return []
        if limit := self._specs.max_running:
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

    def _known_slots(self) -> int:
        """The number of calls that the grid can run at once."""
        at, slots = self._slots
        if at < time.monotonic():
            asked = self._specs.resources
            slots = 0
            for worker in self._client._recent_workers():
                fits = [worker.cpu_milli // max(1, asked.cpu_milli)]
                fits += [worker.memory_mib // asked.memory_mib] if asked.memory_mib else []
                fits += [worker.gpus // asked.gpus] if asked.gpus else []
                slots += min(fits)
            slots = max(1, slots)
            self._slots = (time.monotonic() + WORKERS_SECONDS, slots)
        return slots

    def _send(self, line: Line, chunks: list[list[Call]]) -> None:
        client = self._client
        alone = all(len(chunk) == 1 for chunk in chunks) or bool(self._options.get("retries"))
        spec = self._specs.make(line.function, alone=alone, copies=line.function.copies and not line.chunk, name=line.name)
        client._shared.add_inputs(spec, chunks[0][0].shared)
        self._add_calls(spec, chunks)
        spec.labels[LABEL] = self.id
        if spec.max_failures:
            spec.max_failures = max(1, spec.max_failures - self._failures)
        client._resolve_worker_names([spec])
        begun = self._watch.begin()
        job = Job(line, [])
        known = client._grid.call(SUBMIT_JOB, jobs.SubmitJobRequest(request_id=request_id(), spec=spec))
        client._budget_warnings.log(known.budget_warnings)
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

    def _add_calls(self, spec: jobs.JobSpec, chunks: list[list[Call]]) -> None:
        client = self._client
        spec.env[CALLS_VARIABLE] = sizes.encode(map(len, chunks))
        is_large = bool(chunks[0][0].key)
        if is_large:
            payload.add_large(client, spec, CALL if self._keeps_files else "key")

        if self._keeps_files:
            # The parameters tell which directory of a fetch is which call.
            rows = ({**(call.parameters or {}), CALL: call.key or payload.row([call.arguments])} for (call,) in chunks)
            payload.add_named_rows(client, spec, rows, self._options)
        elif is_large:
            add_rows(spec, ({"key": chunk[0].key} for chunk in chunks), client._blobs.store)
        else:
            payload.add_rows_of_calls(client, spec, [[call.arguments for call in chunk] for chunk in chunks])

    # Calls on their way back

    def _news(self, job: Job, change: _watch.Change) -> None:
        """Deals with news of a job. All other news wait for this thread: what takes long is done on another."""
        if change.error is not None:
            self._fail([call for task in job.tasks for call in task.calls], change.error)
            return
        for news in change.tasks:
            task = job.tasks[news.index]
            if job.line.seconds is None:
                self._note_start(task, news.state == jobs.TASK_STATE_RUNNING)
            if news.state in (jobs.TASK_STATE_LEASED, jobs.TASK_STATE_RUNNING):
                self._began(task)
            elif news.state in _watch.ENDED_TASK:
                with self._changed:
                    if task.ended or (task.attempt and task.attempt >= news.attempt):
                        continue
                    task.attempt, task.ended = news.attempt, True
                if news.state == jobs.TASK_STATE_FAILED:
                    self._count_failure()
                plain = None if self._streams else results.plain_answers(self._client, news, job.line.name)
                if plain is not None:
                    self._read(task, news, plain)
                    continue
                self._elsewhere(self._read, task, news)

    def _note_start(self, probe: Task, is_running: bool) -> None:
        """Only the time for which a probe's process has run tells anything about its call."""
        with self._changed:
            probe.started_at = (probe.started_at or time.monotonic()) if is_running else None
            self._notify()

    def _began(self, task: Task) -> None:
        with self._changed:
            if task.running:
                return
            task.running = True
            calls = list(task.calls)
        if self._streams is not None:
            self._streams.began(task.job.job_id, task.index, task.job.line.name)
        for call in calls:
            set_running(call.future)

    def _read(self, task: Task, news: jobs.Task, plain: results.Answers | None = None) -> None:
        """Reads what a task has answered, unless that was read already (`plain`), and settles its calls."""
        try:
            if self._streams is not None and news.attempt:
                self._streams.ended(news.job_id, news.index, task.job.line.name)
            self._answered(task, news, plain)
        except BaseException as error:
            self._fail(task.calls, error)

    def _answered(self, task: Task, news: jobs.Task, plain: results.Answers | None) -> None:
        line = task.job.line
        name = line.name
        if news.state in (jobs.TASK_STATE_CANCELLED, jobs.TASK_STATE_SKIPPED) and not news.attempt:
            error = CancelledError(f"{name}: job {news.job_id} was cancelled")
            again = self._left_by_recall(task, task.calls) if task.recalled else []
            ended = [(call, results.Outcome(error=error)) for call in task.calls if call not in again]
            for call, _ in ended:
                call.future._cancel_here()
            return self._finish(task, ended, again, task.job.line.chunk)
        if plain is not None:
            found = plain
        else:
            found = results.answers(self._client, news, name) if news.attempt else results.Answers()
        if found.count is None and found.lost and news.state == jobs.TASK_STATE_SUCCEEDED:
            return self._lost(task, news)
        if found.count:
            with self._changed:
                each = found.seconds / found.count
                line.seconds = each if line.seconds is None else (line.seconds + each) / 2
                self._seconds[line.timing_key] = line.seconds
                if line.probes:
                    line.probes.clear()
                    self._notify()
        if found.refused is not None:
            return self._finish(task, [(call, found.refused) for call in task.calls], [])
        ended, again = [], []
        for number, call in enumerate(task.calls):
            outcome = found.outcomes.get(number)
            if outcome is None and news.cause == jobs.CAUSE_CANCELLED and task.recalled and not self._once():
                # The task began just before it was cancelled to take some of its calls back.
                again += self._left_by_recall(task, task.calls[number:])
                break
            if outcome is None:
                # The first call without an answer ended the interpreter; those behind it did not begin.
                outcome = results.Outcome(error=results.died(news, name, number if len(task.calls) > 1 else 0))
                again = task.calls[number + 1 :] if news.cause != jobs.CAUSE_CANCELLED else []
                ended += [(call, outcome)] + [(one, outcome) for one in task.calls[number + 1 :] if one not in again]
                break
            if isinstance(outcome.error, ResultLost) and call.lost < results.LOST_RETRIES and not self._once():
                call.lost += 1
                again.append(call)
                continue
            ended.append((call, outcome))
        if news.state == jobs.TASK_STATE_SUCCEEDED and any(outcome.error is not None for _, outcome in ended):
            self._count_failure()
        self._finish(task, ended, again, quickly=plain is not None)

    def _left_by_recall(self, task: Task, calls: list[Call]) -> list[Call]:
        """The calls of a recalled task that were not cancelled themselves."""
        return [call for call in calls if not (call.dropped and call.future._cancel_here())]

    def _once(self) -> bool:
        return bool(self._options.get("at_most_once"))

    def _lost(self, task: Task, news: jobs.Task) -> None:
        """The answers died with the worker, though the end was recorded: the task is run again."""
        task.calls[0].lost += 1
        if self._once() or task.calls[0].lost > results.LOST_RETRIES:
            name = task.job.line.name
            message = f"the result of `{name}` died with {news.worker} before it was stored"
            error = ResultLost(message, reason="RESULT_LOST", hint="the function ran; only its result was lost")
            return self._finish(task, [(call, results.Outcome(error=error)) for call in task.calls], [])
        request = jobs.RetryJobRequest(request_id=request_id(), job_id=news.job_id)
        request.ranges.add(first=news.index, last=news.index, step=1)
        with self._changed:
            task.ended = False
        self._client._grid.call(RETRY_JOB, request)

    def _finish(
        self,
        task: Task,
        ended: list[tuple[Call, results.Outcome]],
        again: list[Call],
        chunk: int = 1,
        *,
        quickly: bool = False,
    ) -> None:
        with self._changed:
            for call in again:
                call.task, call.dropped = None, False
            if again:
                line = task.job.line
                self._line(line.function, chunk, line.name).calls.extendleft(reversed(again))
            self._open_tasks.discard(task)
            if self._specs.max_running:
                # A callback may wait for the call that gets this task's place.
                self._has_work.notify()
            task.job.open -= 1
            if task.job.open == 0 and task.job.subscription is not None:
                task.job.subscription.close()
            if task.job.open == 0 and len(task.job.line.function.code) > payload.SMALL_FUNCTION_BYTES:
                # Futures keep their job alive, which has no more use for the pickle.
                task.job.line = Line(replace(task.job.line.function, code=b""), chunk, task.job.line.name)
        if quickly:
            done = [(call, outcome) for call, outcome in ended if settle_quietly(call.future, outcome)]
            self._forget(call for call, _ in done)
            if len(done) < len(ended):
                self._settle_elsewhere([one for one in ended if one not in done])
        else:
            self._settle(ended)

    def _settle(self, ended: list[tuple[Call, results.Outcome]]) -> None:
        """Sets the results of calls, and so runs their callbacks on this thread."""
        _SETTLING.executor = self
        try:
            for call, outcome in ended:
                settle(call.future, outcome)
        finally:
            _SETTLING.executor = None
            self._forget(call for call, _ in ended)

    def _forget(self, calls: Iterable[Call]) -> None:
        with self._changed:
            for call in calls:
                self._open_calls.discard(call)
                call.release()
            self._notify()

    def _settle_elsewhere(self, ended: list[tuple[Call, results.Outcome]]) -> None:
        """Callbacks may wait for calls that this thread is to send, or for news that it is to bring."""
        self._elsewhere(self._settle, ended)

    def _elsewhere(self, work: Callable[..., None], *arguments: object) -> None:
        """Runs slow work on a reader thread; on this thread if the interpreter is exiting and starts no more."""
        taken = threading.Lock()

        def once() -> None:
            if taken.acquire(blocking=False):
                work(*arguments)

        try:
            self._readers.submit(once)
        except RuntimeError:
            # The readers may have taken the work nevertheless: `once` does it a single time.
            once()

    def _fail(self, calls: list[Call], error: BaseException) -> None:
        with self._changed:
            for call in calls:
                call.sending = False
                if call.task is not None:
                    self._open_tasks.discard(call.task)
            self._notify()
        self._settle_elsewhere([(call, results.Outcome(error=error)) for call in calls])

    # Taking calls back

    def _has_given_up(self) -> bool:
        return 0 < self._specs.max_failures <= self._failures

    def _count_failure(self) -> None:
        with self._changed:
            self._failures += 1
            if self._failures != self._specs.max_failures:
                return
            calls = list(self._open_calls)
        logger.warning("millgrid: `max_failures=%d` is reached; further calls are cancelled", self._specs.max_failures)
        self._elsewhere(self._take_back, calls)

    def _abandon(self, calls: list[Call]) -> None:
        """Ends unsent calls. One that was to be sent again counts as running, and can only fail."""
        self._cancelled(calls)
        outcome = results.Outcome(error=CancelledError("the executor has reached `max_failures`"))
        self._settle([(call, outcome) for call in calls])

    def _cancel(self, call: Call, future: GridFuture[Any]) -> bool:
        if not future.done():
            self._take_back([call])
        return future.cancelled()

    def _take_back(self, calls: list[Call]) -> None:
        """Cancels calls that have not begun. That cancels whole tasks: their other calls are sent again."""
        here: list[Call] = []
        there: dict[Job, dict[Task, list[Call]]] = {}
        with self._changed:
            self._changed.wait_for(lambda: not any(call.sending for call in calls))
            for call in calls:
                task = call.task
                # A call that is sent again may be running without a task. Dropped, its future would never be settled.
                if call.future.done() or call.future.running() or (task is not None and task.running):
                    continue
                call.dropped = True
                if task is None:
                    here.append(call)
                else:
                    there.setdefault(task.job, {}).setdefault(task, []).append(call)
        # No lock is held while callbacks run.
        self._cancelled(here)
        for job, tasks in there.items():
            cancelling = partial(self._recalling, list(tasks))
            try:
                recalled = recall(self._client._grid, job.job_id, sorted(task.index for task in tasks), cancelling)
            except MillgridError:
                recalled = set()  # Without an answer nothing is known to be cancelled.
            for task, own in tasks.items():
                if task.index in recalled:
                    self._cancelled(own)
                else:
                    with self._changed:
                        for call in own:
                            call.dropped = False

    def _recalling(self, tasks: list[Task], cancelled: set[int]) -> None:
        with self._changed:
            for task in tasks:
                task.recalled = task.recalled or task.index in cancelled

    def _cancelled(self, calls: list[Call]) -> None:
        self._forget([call for call in calls if call.future._cancel_here()])


def _whole_length(iterables: Iterable[Iterable[Any]]) -> int:
    """The length of an input that may be submitted whole, or else 0."""
    for iterable in iterables:
        with contextlib.suppress(OverflowError, NotImplementedError):
            if 0 < (length := operator.length_hint(iterable)) <= MAX_WHOLE:
                return length
    return 0


def _aside(work: Callable[..., None], *arguments: object) -> None:
    """Runs work that calls the grid on a thread that Ctrl-C can't interrupt, and waits for it.

    An interrupt in the middle of a call leaves the channel locked, and the program would never end.
    """
    thread = threading.Thread(target=work, args=arguments, name="millgrid-cancel")
    try:
        if threading.current_thread() is threading.main_thread():
            thread.start()
    except RuntimeError:
        pass  # The interpreter is going down and starts none.
    if thread.ident is None:
        work(*arguments)
    else:
        thread.join()


def _at_exit() -> None:
    """As for Python's own executors: the program exits when all pending calls have ended."""
    for executor in list(_EXECUTORS):
        if executor._pid != os.getpid():
            continue
        try:
            if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
                executor._tell_interrupt("waiting for all submitted calls before exiting")
            executor._warn_of_unread()
            executor._drain()
        except KeyboardInterrupt:
            for left in list(_EXECUTORS):
                left._leave()
            return


# This hook runs before that of `concurrent.futures.thread`, whose threads read the results.
threading._register_atexit(_at_exit)  # type: ignore[attr-defined]
