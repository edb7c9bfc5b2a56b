"""Calls on their way: each has a future, and is part of a task of a job once it was sent."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Generator, Iterator
from concurrent.futures import Future
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from ..._base import system
from ..._base._wire import GET_JOB, jobs
from ..._calls.answers import output, results
from ..._calls.attachments import Attachments
from ..._calls.call_setup import CallSetup
from ..._calls.own_inputs import OwnInput
from ..._calls.payload import Snapshot
from ..._calls.values.shared import Value
from ..._errors import MillgridError, Unpicklable
from ..._fetch.fetch import fetch
from ..._fetch.listing import JobFiles, Selection, one_task
from ..._following._logs import LogLine
from ..._following._watch import Subscription

if TYPE_CHECKING:
    from .changes import Mark
    from .executor import GridExecutor

T = TypeVar("T")

#: The first calls of a function are probes: each is a task of its own, and shows how long a call takes. The others wait
#: for that. Their wait ends in another round of probes, which doubles their number. This is the shortest time between rounds.
PROBE_SECONDS = 1.0
#: While probes are queued, more of them only show the pools that more machines are needed. This is the time between
#: rounds until one starts, and the time that it then gets to import its libraries.
QUEUED_PROBE_SECONDS = 10.0
#: From this number on, no further round is sent until a probe has started.
MAX_QUEUED_PROBES = 64


class GridFuture(Future[T]):
    """A future of a call on the grid. `cancel` also takes back a call that waits there, if it was sent alone."""

    _call: Call | None = None

    def cancel(self) -> bool:
        """Takes the call back if it has not begun; whether it is cancelled."""
        call = self._call
        if call is None or call.executor is None:
            return super().cancel()
        return call.executor._cancel(call, self)

    def result(self, timeout: float | None = None) -> T:
        """Waits for the call, and returns its value or raises its exception."""
        return super().result(self._left_after_wait(timeout))

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Waits for the call, and returns its exception, if it has raised one."""
        return super().exception(self._left_after_wait(timeout))

    def _left_after_wait(self, timeout: float | None) -> float | None:
        """On Windows, Ctrl-C doesn't end the wait of a `Future`, so this one comes first."""
        if not system.IS_WINDOWS:
            return timeout
        with self._condition:
            system.wait(lambda seconds: self._condition.wait_for(self.done, seconds), timeout)
        return 0

    def __await__(self) -> Generator[Any, None, T]:
        import asyncio

        return asyncio.wrap_future(self).__await__()

    def __reduce__(self) -> NoReturn:
        hint = "pass `future.result()`, or use `client.flow(...)`: in flows, a call can be an argument of another"
        raise Unpicklable("a future can't leave its process", hint=hint)

    def _cancel_here(self) -> bool:
        done = super().cancel()
        # Wakes those who wait for the future. Two threads may come here, and the second finds another state.
        with self._condition:
            if self._state == "CANCELLED":
                self.set_running_or_notify_cancel()
        return done

    @property
    def job_id(self) -> int | None:
        """Number of the job that the call is part of; none while it has not been sent."""
        task = self._call.task if self._call is not None else None
        return task.job.job_id if task is not None else None

    @property
    def task_index(self) -> int | None:
        """The index of the call's task in that job; none while it has not been sent."""
        task = self._call.task if self._call is not None else None
        return task.index if task is not None else None

    def fetch(
        self,
        to: str | os.PathLike[str],
        *,
        failed: bool = False,
        revision: int | None = None,
        replace: bool = False,
        strict: bool = False,
        timeout: float | None = None,
    ) -> list[Path]:
        """Waits for the call, and downloads its `outputs` straight into a directory; see `Job.fetch`.

        Args:
            timeout: Seconds to wait for the call's end; none: for ever.
        Returns:
            The paths of the downloaded files. A call that failed has none, unless `failed` asks for those that it left.
        Raises:
            CancelledError, TimeoutError: As in `result`.
        """
        error = self.exception(timeout)
        call = self._call
        if call is None or call.executor is None:
            raise inline_files_error()
        if call.task is None:
            raise error or MillgridError("the call was not sent to the grid, so it has no files")

        client, index = call.executor._client, call.task.index
        job = client._grid.call(GET_JOB, jobs.GetJobRequest(job_id=call.task.job.job_id))
        selection = Selection(one_task(index), failed=failed, revision=revision, call_index=index)
        return fetch(JobFiles(client, job, selection), to, replace=replace, strict=strict)

    def logs(self, *, follow: bool = False) -> Iterator[LogLine]:
        """What the call has printed to either stream, line by line, with its traceback if it raised.

        Short calls share a task. The lines are those of the whole task until it has ended, and also if compiled code or
        a child process has printed there.

        Args:
            follow: Wait for the call to start, and go on until it has ended.
        """
        call = self._call
        if call is None or call.executor is None:
            return iter(())
        task = call.executor._task_of(call, wait=follow)
        if task is None or not (follow or task.running or task.attempt):
            return iter(())
        grid = call.executor._client._grid
        if task.ended and task.attempt and len(task.calls) > 1:
            return output.of_call(grid, task.job.job_id, task.index, task.attempt, task.calls.index(call))
        return output.of_task(grid, task.job.job_id, task.index, follow=follow)


#: Stands for the future of a call that has ended.
_RELEASED: GridFuture[None] = GridFuture()
_RELEASED.set_result(None)


@dataclass(eq=False)
class Call:
    """A call and where it is: in its function's line while `task` is none."""

    future: GridFuture[Any]
    arguments: bytes
    #: The file of its arguments, if they are too large to travel along.
    key: Value | None = None
    #: Large parts of the arguments that are shared with other calls.
    shared: tuple[Value, ...] = ()
    #: The arguments that people can read, if the call keeps files.
    parameters: dict[str, object] | None = None
    task: Task | None = None
    executor: GridExecutor | None = None
    #: The call's position among all of its executor's calls.
    number: int = 0
    #: The number of times that the result was lost with a worker.
    lost: int = 0
    #: The call is being submitted just now, and will have a task in a moment.
    sending: bool = False
    #: The call is being cancelled: it isn't sent any more, nor sent again when its task is cancelled.
    dropped: bool = False
    #: The local inputs that only this call gets.
    own_inputs: tuple[OwnInput, ...] = ()
    #: The moment of its submit, if some of its files are read only when it is sent.
    mark: Mark | None = None

    @property
    def values(self) -> tuple[Value, ...]:
        """All that the call reads from files."""
        return (*self.shared, self.key) if self.key else self.shared

    def release(self) -> None:
        """Lets go of an ended call's arguments and result, which any other future of its job would keep alive."""
        if self.future._state == "FINISHED":
            self.future = _RELEASED
            self.arguments = b""
            self.key = None
            self.shared = ()
            self.own_inputs = ()
            self.mark = None


@dataclass(eq=False)
class Task:
    """Calls that are run one after the other by one interpreter."""

    job: Job
    index: int
    calls: list[Call]
    #: The attempt whose end was dealt with.
    attempt: int = 0
    ended: bool = False
    running: bool = False
    #: The time when the client learned that its process runs; none while it is queued or staged.
    started_at: float | None = None
    #: The client has cancelled the task, since some of its calls were cancelled; the others are sent again.
    recalled: bool = False


@dataclass(eq=False)
class Job:
    """A job that was submitted."""

    line: Line
    tasks: list[Task]
    job_id: int = 0
    #: The number of the job's tasks that have not ended.
    open: int = 0
    subscription: Subscription | None = None


@dataclass(eq=False)
class Line:
    """Calls of one function with one setup that were not sent yet."""

    function: Snapshot
    setup: CallSetup
    #: Calls in a task; 0: as many as take `TASK_SECONDS`.
    chunk: int
    #: The function's name as people know it.
    name: str
    #: The setup's files, if a `map` has uploaded them.
    attachments: Attachments | None = None
    calls: deque[Call] = field(default_factory=deque)
    #: The duration of one call; none: not known yet.
    seconds: float | None = None
    #: The average time that a task spends in an initializer because processes are not kept.
    reload_seconds: float = 0.0
    #: The calls that were sent while `seconds` was unknown, and the time of their latest round.
    probes: list[Call] = field(default_factory=list)
    probed_at: float = 0.0
    #: The number of probes that fill the grid.
    min_probes: int = 0

    @property
    def timing_key(self) -> tuple[str, int, str]:
        """Equal for all snapshots of one function, whose calls are taken to last equally long."""
        return self.function.called, self.function.line, self.name

    def ready_at(self) -> float | None:
        """The time from which the waiting calls may be sent; none: no call waits, or only news can end their wait."""
        if not self.calls:
            return None
        if self.chunk or self.seconds is not None or self.calls[0].key:
            return 0.0

        tasks = [call.task for call in self.probes if call.task is not None and not call.future.done()]
        if not tasks:
            return 0.0

        starts = [task.started_at for task in tasks if task.started_at is not None]
        soonest = self.probed_at + PROBE_SECONDS
        grid_has_room = len(self.probes) < self.min_probes or len(starts) == len(tasks)
        if grid_has_room:
            return soonest
        if starts:
            return max(soonest, min(starts) + QUEUED_PROBE_SECONDS)
        if len(self.probes) < MAX_QUEUED_PROBES:
            return self.probed_at + QUEUED_PROBE_SECONDS
        return None


def inline_files_error() -> MillgridError:
    """The error of a `fetch` in inline mode."""
    message = "inline calls write their files into the current directory, so there is nothing to fetch"
    return MillgridError(message, hint="read them there, or test `outputs` on a temporary grid with `millgrid.dev()`")


def set_running(future: GridFuture[Any]) -> None:
    with future._condition:
        if future._state == "PENDING":
            future.set_running_or_notify_cancel()


def settle(future: GridFuture[Any], outcome: results.Outcome) -> None:
    """Sets a call's outcome, unless it was cancelled or settled before."""
    set_running(future)
    if future.done():
        return
    if outcome.error is not None:
        future.set_exception(outcome.error)
    else:
        future.set_result(outcome.value)


def settle_quietly(future: GridFuture[Any], outcome: results.Outcome) -> bool:
    """As `settle`, if the future has no callbacks, which could take long; whether it was settled."""
    with future._condition:
        if future._done_callbacks:  # type: ignore[attr-defined]
            return False
        settle(future, outcome)
        return True
