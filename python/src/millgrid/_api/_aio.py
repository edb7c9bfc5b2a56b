"""Clients, jobs and flows for asyncio. Waiting for a job takes no thread; other calls run on the loop's own threads."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar

from .._connection import _interrupt
from .._connection.login import Identity
from .._errors import WaitTimeout
from .._following import _watch
from .._following._logs import LogLine
from .._following._plot import Plot
from .._following._provenance import Provenance
from .._following.waiting import timeout_hint
from .._records._budgets import Budget
from .._records._schedules import Overlap, Schedule, ScheduleRun
from .._records._states import job_ended
from .._records._stored import StorageUse
from .._records._stragglers import Straggler
from .._records._views import Event, Explanation, JobInfo, OutputObject, Plan, Progress, Queue, Tasks, Worker
from .._records.profiles import TaskProcess, TaskSize, TimeSplit
from .._records.usage import UsagePoint
from .._syntax import job_refs
from ._client import Client
from .aio_threads import transferring
from .flows._flow import Flow
from .jobs._jobs import Job

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

    from .._base._wire import jobs
    from .._calls.answers.results import Outcome
    from .._calls.payload import CallOptions
    from .._options._spec import Options, Time
    from .._syntax._when import When
    from .executors.executor import GridExecutor

T = TypeVar("T")


class AsyncJob:
    """A `Job` whose methods are awaited; `sync` is the `Job` itself."""

    def __init__(self, job: Job) -> None:
        self.sync = job

    def __repr__(self) -> str:
        return f"<AsyncJob {self.sync.id}>"

    @property
    def id(self) -> int:
        """The job's number."""
        return self.sync.id

    @property
    def state(self) -> Awaitable[str]:
        """The job's current state; awaitable."""
        return asyncio.to_thread(lambda: self.sync.state)

    @property
    def task_count(self) -> Awaitable[int]:
        """The number of the job's tasks; awaitable."""
        return asyncio.to_thread(lambda: self.sync.task_count)

    async def info(self) -> JobInfo:
        """The job as it stands now."""
        return await asyncio.to_thread(self.sync.info)

    async def tasks(self, indexes: str | int | range | None = None, *, attempts: bool = False) -> Tasks:
        """The job's tasks, or some of them."""
        return await asyncio.to_thread(self.sync.tasks, indexes, attempts=attempts)

    async def explain(self, index: int | None = None) -> Explanation:
        """The reason why the job, or its task `index`, waits or has failed, or where it runs."""
        return await asyncio.to_thread(self.sync.explain, index)

    async def usage(self, index: int | None = None, *, attempt: int = 0) -> list[UsagePoint]:
        """A task's use of CPUs, memory, disks and GPUs over time; see `Job.usage`."""
        return await asyncio.to_thread(self.sync.usage, index, attempt=attempt)

    async def stragglers(self) -> list[Straggler]:
        """The running tasks that have taken much longer than their finished siblings: at most 10, the longest first."""
        return await asyncio.to_thread(self.sync.stragglers)

    async def time_split(self) -> TimeSplit | None:
        """Where the time of the finished tasks went."""
        return await asyncio.to_thread(self.sync.time_split)

    async def size(self) -> TaskSize | None:
        """What the tasks used, and the request that would do."""
        return await asyncio.to_thread(self.sync.size)

    async def ps(self, index: int | None = None) -> list[TaskProcess]:
        """What the processes of a running task are doing."""
        return await asyncio.to_thread(self.sync.ps, index)

    async def reported(self, index: int | None = None) -> Progress | None:
        """The progress that the job's running tasks, or its task `index`, have reported; `None` if none."""
        return await asyncio.to_thread(self.sync.reported, index)

    async def plot(self) -> Plot:
        """A picture of the job: each attempt by worker and time, and the states of its tasks over time."""
        return await asyncio.to_thread(self.sync.plot)

    async def table(self, timeout: float | None = None, *, wait: bool = True) -> list[dict[str, Any]]:
        """A record for each task, as `pandas.DataFrame` takes them; see `Job.table`."""
        if wait:
            await self.wait(timeout)
        return await transferring(self.sync.table, wait=False)

    async def outputs(
        self, indexes: str | int | range | None = None, *, revision: int | None = None
    ) -> list[OutputObject]:
        """The objects that the job's tasks have published; see `Job.outputs`."""
        return await transferring(self.sync.outputs, indexes, revision=revision)

    async def provenance(
        self, indexes: str | int | range | None = None, *, revision: int | None = None
    ) -> dict[int, Provenance]:
        """What each task's outputs were made from; see `Job.provenance`."""
        return await asyncio.to_thread(self.sync.provenance, indexes, revision=revision)

    async def fetch(
        self,
        to: str | os.PathLike[str],
        indexes: str | int | range | None = None,
        *,
        failed: bool = False,
        revision: int | None = None,
        replace: bool = False,
        checkpoint: bool = False,
        strict: bool = False,
    ) -> list[Path]:
        """Downloads the job's outputs, or the files that its failed attempts left; see `Job.fetch`."""
        return await transferring(
            self.sync.fetch, to, indexes, failed=failed, revision=revision, replace=replace, checkpoint=checkpoint,
            strict=strict,
        )

    async def clean(self) -> int:
        """Deletes an ended job's files from the grid's place. Returns their size in bytes."""
        return await asyncio.to_thread(self.sync.clean)

    async def wait(self, timeout: float | None = None) -> AsyncJob:
        """Waits until every task has ended, in whatever state; `timeout` seconds at most.

        Raises:
            WaitTimeout: Time ran out; the job goes on.
        """
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[jobs.Job | None] = loop.create_future()
        last_seen: list[jobs.Job] = []

        def settle(change: _watch.Change) -> None:
            if ended.done():
                return
            if change.error is None:
                ended.set_result(change.job)
            else:
                ended.set_exception(change.error)

        def see(change: _watch.Change) -> None:
            if change.job is not None:
                last_seen[:] = [change.job]
            if change.error is not None or (change.job is not None and job_ended(change.job)):
                loop.call_soon_threadsafe(settle, change)

        subscription = self.sync._client._hub.follow(self.id, see)
        try:
            if (last := await asyncio.wait_for(ended, timeout)) is not None:
                self.sync._warn_of_overwriting(last)
        except asyncio.TimeoutError:
            hint = timeout_hint(last_seen)
            message = f"job {self.id} has not ended within {timeout:g} s"
            raise WaitTimeout(message, hint=hint, reason="TIMEOUT") from None
        finally:
            subscription.close()
        return self

    async def progress(self, **options: Any) -> AsyncJob:
        """Shows how the job's tasks go on until it has ended; options are those of `Job.progress`."""
        await asyncio.to_thread(lambda: self.sync.progress(**options))
        return self

    async def raise_for_status(self) -> AsyncJob:
        """Raises `JobFailed` if the job ended without success."""
        await asyncio.to_thread(self.sync.raise_for_status)
        return self

    async def results(self, timeout: float | None = None) -> list[Any]:
        """The return values of a job of functions, in their order; waits for them."""
        await self.wait(timeout)
        values: list[Any] = await transferring(self.sync.results)
        return values

    async def result(self, timeout: float | None = None) -> Any:
        """The return value of a job of one call; waits for it."""
        await self.wait(timeout)
        return await transferring(self.sync.result)

    async def outcomes(self, timeout: float | None = None) -> list[Outcome]:
        """Each call's return value or exception, in their order; waits for them."""
        await self.wait(timeout)
        return await transferring(self.sync.outcomes)

    async def successful(self, timeout: float | None = None) -> list[Any]:
        """The return values of the successful calls, in their order; waits for all."""
        await self.wait(timeout)
        return await transferring(self.sync.successful)

    def as_completed(
        self, timeout: float | None = None, *, return_exceptions: bool = False
    ) -> AsyncIterator[tuple[int, Any]]:
        """The calls' return values as they end, each with its number; see `Job.as_completed`."""
        return _iterate(lambda: self.sync.as_completed(timeout, return_exceptions=return_exceptions))

    def events(self, *, tasks: bool = True) -> AsyncIterator[Event]:
        """Changes of the job and its tasks as they happen, until it has ended."""
        return _iterate(lambda: self.sync.events(tasks=tasks))

    def logs(self, index: int | None = None, **options: Any) -> AsyncIterator[LogLine]:
        """The output of the job's tasks, line by line; options are those of `Job.logs`."""
        return _iterate(lambda: self.sync.logs(index, **options))

    async def cancel(
        self,
        indexes: str | int | range | None = None,
        *,
        reason: str = "",
        cascade: bool = False,
        grace: Time | None = None,
    ) -> int:
        """Cancels the job, or some of its tasks; returns how many tasks that were."""
        return await asyncio.to_thread(self.sync.cancel, indexes, reason=reason, cascade=cascade, grace=grace)

    async def retry(self, indexes: str | int | range | None = None, **options: Any) -> AsyncJob:
        """New attempts for ended tasks; options are those of `Job.retry`."""
        await transferring(self.sync.retry, indexes, **options)
        return self

    async def requeue(self, indexes: str | int | range | None = None) -> AsyncJob:
        """Stops running tasks, all or some, and queues them again without using a retry."""
        await asyncio.to_thread(self.sync.requeue, indexes)
        return self

    async def hold(self) -> AsyncJob:
        """Has none of the job's tasks started until `release`."""
        await asyncio.to_thread(self.sync.hold)
        return self

    async def release(self) -> AsyncJob:
        """Undoes `hold`."""
        await asyncio.to_thread(self.sync.release)
        return self

    async def set(self, **options: Any) -> AsyncJob:
        """Changes the settings of a job that has not ended; options are those of `Job.set`."""
        await asyncio.to_thread(self.sync.set, **options)
        return self


class AsyncFlow:
    """Several jobs with edges among themselves, submitted at the end of an `async with` block."""

    def __init__(self, flow: Flow) -> None:
        self.sync = flow
        #: As `Flow.submit`, and not awaited: before the block ends, only the jobs' local files go to the grid.
        self.submit = flow.submit

    async def __aenter__(self) -> AsyncFlow:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        submitted = self.sync.jobs if kind is None else []
        await _submit(lambda: self.sync.__exit__(kind, error, trace), lambda _: [job.id for job in submitted])


class AsyncClient:
    """A `Client` whose methods are awaited, with the same arguments; `sync` is the `Client` itself."""

    def __init__(self, context: str | None = None, *, sync: Client | None = None, **options: Any) -> None:
        self.sync = sync if sync is not None else Client(context, **options)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await asyncio.to_thread(self.sync.close)

    async def submit(self, command: Sequence[str] | str, **options: Unpack[Options]) -> AsyncJob:
        """Submits a job of programs; returns when it is on the disks of a majority of coordinators."""
        return AsyncJob(await _submit(lambda: self.sync.submit(command, **options), lambda job: [job.id]))

    async def plan(self, command: Sequence[str] | str, **options: Unpack[Options]) -> Plan:
        """Validates a job and says what fits where; submits nothing."""
        return await transferring(lambda: self.sync.plan(command, **options))

    def flow(self, name: str) -> AsyncFlow:
        """Several jobs with edges among themselves, submitted atomically at the end of an `async with` block."""
        return AsyncFlow(self.sync.flow(name))

    async def job(self, job_id: int | str) -> AsyncJob:
        """A job by its number, or your newest: `"last"`, or of a name."""
        return AsyncJob(await asyncio.to_thread(self.sync.job, job_id))

    async def jobs(self, **options: Any) -> list[JobInfo]:
        """Your jobs that have not ended, newest first; options are those of `Client.jobs`."""
        return await asyncio.to_thread(lambda: self.sync.jobs(**options))

    async def wait(self, *waited: AsyncJob | int | str, timeout: float | None = None) -> list[AsyncJob]:
        """Waits for all of several jobs, `timeout` seconds at most.

        Raises:
            WaitTimeout: Time ran out; the jobs go on.
        """
        job_refs.listed("waited", waited)
        handles = [one if isinstance(one, AsyncJob) else await self.job(one) for one in waited]
        return list(await asyncio.gather(*(job.wait(timeout) for job in handles)))

    async def set_schedule(
        self,
        name: str,
        /,
        command: Sequence[str] | str = (),
        *,
        cron: str,
        tz: str = "UTC",
        overlap: Overlap = "skip",
        catch_up: Time | None = None,
        **options: Unpack[Options],
    ) -> Schedule:
        """Creates or replaces a schedule of yours; see `Client.set_schedule`."""
        return await transferring(
            lambda: self.sync.set_schedule(name, command, cron=cron, tz=tz, overlap=overlap, catch_up=catch_up, **options)
        )

    async def schedule(self, name: str, *, owner: str = "") -> Schedule:
        """A schedule of yours, or of `owner`, with its last 100 runs."""
        return await asyncio.to_thread(self.sync.schedule, name, owner=owner)

    async def schedules(self, *, all: bool = False) -> list[Schedule]:
        """Your schedules, or with `all` everyone's that you may see."""
        return await asyncio.to_thread(self.sync.schedules, all=all)

    async def pause_schedule(self, name: str, *, owner: str = "") -> Schedule:
        """Stops a schedule from firing."""
        return await asyncio.to_thread(self.sync.pause_schedule, name, owner=owner)

    async def resume_schedule(self, name: str) -> Schedule:
        """Lets a paused schedule fire again."""
        return await asyncio.to_thread(self.sync.resume_schedule, name)

    async def run_schedule(self, name: str) -> ScheduleRun:
        """Starts an extra run now."""
        return await asyncio.to_thread(self.sync.run_schedule, name)

    async def backfill_schedule(self, name: str, start: When, end: When) -> Schedule:
        """Runs the past slots from `start` to `end`, one after another."""
        return await asyncio.to_thread(self.sync.backfill_schedule, name, start, end)

    async def delete_schedule(self, name: str, *, owner: str = "") -> None:
        """Deletes a schedule."""
        await asyncio.to_thread(self.sync.delete_schedule, name, owner=owner)

    async def workers(self) -> list[Worker]:
        """All workers, by name."""
        return await asyncio.to_thread(self.sync.workers)

    async def queues(self) -> list[Queue]:
        """All queues, by name."""
        return await asyncio.to_thread(self.sync.queues)

    async def sizes(
        self, by: str, *, queue: str = "", labels: dict[str, str] | None = None
    ) -> dict[str, list[TaskSize]]:
        """What each group of everyone's recent jobs used, and the request that would do."""
        return await asyncio.to_thread(self.sync.sizes, by, queue=queue, labels=labels)

    async def budgets(self) -> list[Budget]:
        """The budgets that can apply to your jobs, by name. Operators get all."""
        return await asyncio.to_thread(self.sync.budgets)

    async def whoami(self) -> Identity:
        """Who you are to the grid, and when your login ends."""
        return await asyncio.to_thread(self.sync.whoami)

    async def storage(self, *, owner: str = "") -> StorageUse:
        """What you store in the grid against your quotas, and which jobs hold it. Operators may name another owner."""
        return await asyncio.to_thread(self.sync.storage, owner=owner)

    async def leader(self) -> str | None:
        """The name of the coordinator that leads; none when there is none at present."""
        return await asyncio.to_thread(self.sync.leader)

    def executor(self, **options: Unpack[CallOptions]) -> GridExecutor:
        """An executor, whose futures you can await."""
        return self.sync.executor(**options)


class _End:
    """The end of an iterator, with the exception that it raised, if any."""

    def __init__(self, error: BaseException | None = None) -> None:
        self.error = error


async def _iterate(make: Callable[[], Iterator[T]]) -> AsyncIterator[T]:
    """Runs an iterator that blocks on a thread of its own, at most 1024 items ahead of its reader."""
    loop = asyncio.get_running_loop()
    items: asyncio.Queue[T | _End] = asyncio.Queue()
    room = threading.Semaphore(1024)
    stopped = threading.Event()

    def put(item: T | _End) -> None:
        # Nobody reads any more once the loop is closed.
        if not loop.is_closed():
            loop.call_soon_threadsafe(items.put_nowait, item)

    def run() -> None:
        end = _End()
        try:
            for item in make():
                room.acquire()
                if stopped.is_set():
                    return
                put(item)
        except BaseException as error:
            end = _End(error)
        put(end)

    threading.Thread(target=run, name="millgrid-iterate", daemon=True).start()
    try:
        while True:
            item = await items.get()
            if isinstance(item, _End):
                if item.error is not None:
                    raise item.error
                return
            room.release()
            yield item
    finally:
        stopped.set()
        room.release()


async def _submit(submit: Callable[[], T], job_ids: Callable[[T], list[int]]) -> T:
    """Submits on a thread. That goes on if the caller is cancelled, so the jobs are named then."""
    answer: Future[T] = Future()
    try:
        await transferring(lambda: answer.set_result(submit()))
    except asyncio.CancelledError:
        answer.add_done_callback(lambda done: _interrupt.name_jobs(job_ids(done.result())))
        raise
    return answer.result()
