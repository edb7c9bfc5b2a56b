"""Submitit's executors and jobs on a grid: a script that was written for Slurm changes an import.

>>> from millgrid.submitit import AutoExecutor
>>> executor = AutoExecutor(folder="logs")
>>> executor.update_parameters(timeout_min=60, mem_gb=4, cpus_per_task=2, slurm_partition="gpu")
>>> jobs = executor.map_array(train, [0.1, 0.01])
>>> [job.result() for job in jobs]

The module is a plugin of submitit, too: `submitit.AutoExecutor(folder="logs", cluster="millgrid")`. Nothing is written
to the folder, which need not be shared, and workers need neither this package nor submitit, unless the functions do.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar, cast

from submitit.core import core, job_environment, utils

from ._api.jobs._jobs import Job
from ._api.maps.array_tasks import ArrayTasks
from ._base._wire import UNSUCCESSFUL_RULES, jobs
from ._calls import arguments, payload, s3_access
from ._calls.answers import results
from ._calls.answers.results import Outcome
from ._calls.call_setup import CallSetup
from ._calls.job_spec import TaskShape, make_spec
from ._calls.options import keep_iterators
from ._calls.payload import CallOptions
from ._connection import _default
from ._errors import CallFailed, RemoteError, RemoteTraceback, ResultLost
from ._following import _watch
from ._integrations import _checkpoints
from ._integrations._submitit import AFTERNOTOK, converted, marked, separated
from ._records._states import job_ended, task_ended
from ._records._views import Task
from ._syntax._grammar import refuse
from ._worker.failures import CHECKPOINT

if TYPE_CHECKING:
    from ._api._client import Client

__all__ = ["AutoExecutor", "MillgridExecutor", "MillgridJob", "MillgridJobEnvironment"]

R = TypeVar("R", covariant=True)

#: Slurm's words for states, and for the causes of an end.
_STATES = {
    "waiting": "PENDING", "queued": "PENDING", "leased": "PENDING", "running": "RUNNING", "succeeded": "COMPLETED",
    "failed": "FAILED", "cancelled": "CANCELLED", "skipped": "CANCELLED", "unknown": "UNKNOWN",
}  # fmt: skip
_CAUSES = {"time_limit": "TIMEOUT", "out_of_memory": "OUT_OF_MEMORY", "worker_lost": "NODE_FAIL",
           "spot_reclaimed": "PREEMPTED", "preempted": "PREEMPTED", "queue_time_limit": "DEADLINE",
           "stalled": "TIMEOUT"}  # fmt: skip
_RULE = "----------------------"


class _Watcher(core.InfoWatcher):
    """A stand-in for submitit's polling watcher: here the grid tells by itself."""

    def register_job(self, job_id: str) -> None:
        pass


class _Followed:
    """A job of the grid, and which of its tasks have ended as the watch tells; all calls of an array share it."""

    def __init__(self, client: Client, number: int) -> None:
        self.client = client
        self.job = Job(client, number)
        self._changed = threading.Condition()
        self._ended: dict[int, jobs.Task] = {}
        self._told = False
        self._error: BaseException | None = None
        self._subscription: _watch.Subscription | None = None

    def ended(self, index: int, *, wait: bool) -> jobs.Task | None:
        """A task that has ended; with `wait` never none.

        Raises:
            MillgridError: The job can't be followed, e.g. because there is no such job.
        """
        with self._changed:
            if self._subscription is None:
                self._told, self._error = False, None
                self._subscription = self.client._hub.follow(self.job.id, self._see, tasks=True)
            self._changed.wait_for(
                lambda: self._error is not None or index in self._ended or (self._told and not wait)
            )
            if self._error is not None:
                raise self._error
            return self._ended.get(index)

    def again(self, index: int) -> None:
        """Has a task run again."""
        with self._changed:
            self._ended.pop(index, None)
            old, self._subscription = self._subscription, None
        if old is not None:
            old.close()
        self.job._rerun(index)

    def _see(self, change: _watch.Change) -> None:
        with self._changed:
            self._told, self._error = True, change.error
            for task in change.tasks:
                if task_ended(task):
                    self._ended[task.index] = task
                else:
                    self._ended.pop(task.index, None)
            self._changed.notify_all()
            over = change.job is not None and job_ended(change.job)
            if over and self._subscription is not None:
                self._subscription.close()  # Everything is known.


class MillgridJob(core.Job[R]):
    """A call that was submitted: one task of a job of the grid.

    Args:
        folder: The executor's folder.
        job_id: Number of the job; of a call of an array with its index, `42_7`.
    """

    watcher = _Watcher()

    def __init__(
        self,
        folder: Path | str,
        job_id: str,
        tasks: Sequence[int] = (0,),
        *,
        followed: _Followed | None = None,
        submission: utils.DelayedSubmission | None = None,
    ) -> None:
        super().__init__(folder, job_id, tasks)
        number, _, index = job_id.partition("_")
        self._number, self._index = int(number), int(index or 0)
        self._grid: _Followed | None = followed
        self._submitted = submission
        self._outcome: Outcome | None = None

    def _followed(self) -> _Followed:
        if self._grid is None:
            self._grid = _Followed(_default.client(), self._number)
        return self._grid

    @property
    def job(self) -> Job:
        """The job of the grid."""
        return self._followed().job

    def submission(self) -> utils.DelayedSubmission:
        """The submitted call; known in the process that did it."""
        if self._submitted is None:
            raise utils.UncompletedJobError(f"{self.job_id} was submitted by another process")
        return self._submitted

    def wait(self) -> None:
        """Waits until the call has ended."""
        self._followed().ended(self._index, wait=True)

    def done(self, force_check: bool = False) -> bool:
        """Whether the call has ended, by what the grid has told: nobody is asked."""
        return self._followed().ended(self._index, wait=False) is not None

    def cancel(self, check: bool = True) -> None:
        """Cancels the call."""
        self.job.cancel(self._index, reason="cancelled through submitit")

    def _task(self) -> Task:
        ended = self._followed().ended(self._index, wait=False)
        return Task.of(ended) if ended is not None else self.job.tasks(self._index)[0]

    @property
    def state(self) -> str:
        """The call's state in Slurm's words: PENDING, RUNNING, COMPLETED, FAILED, CANCELLED, TIMEOUT, NODE_FAIL, ..."""
        task = self._task()
        return _CAUSES.get(task.cause or "", _STATES[task.state]) if task.state == "failed" else _STATES[task.state]

    def get_info(self, mode: str = "force") -> dict[str, str]:
        """Number, state and worker."""
        return {"JobID": self.job_id, "State": self.state, "NodeList": self._task().worker}

    def results(self) -> list[R]:
        """The result, in a list of its own; waits for it.

        Raises:
            FailedJobError: The function raised; its exception is the cause.
            UncompletedJobError: The call was cancelled, ran out of time, ended its interpreter, ...
        """
        error = self.exception()
        if error is not None:
            raise error
        assert self._outcome is not None, "read by `exception`"
        return [cast(R, self._outcome.value)]

    def exception(self) -> utils.UncompletedJobError | utils.FailedJobError | None:
        """The exception that `results` would raise; waits for it."""
        error = self._read().error
        if error is None:
            return None
        found: utils.UncompletedJobError
        if hasattr(error, CHECKPOINT):
            found = utils.UncompletedJobError(f"Job {self.job_id} not requeued because: timed-out too many times.")
        elif isinstance(error, CallFailed) and not isinstance(error, RemoteError):
            found = utils.UncompletedJobError(f"Job {self.job_id} has not produced any output ({self.state}): {error}")
        else:
            trace = error.__cause__.text if isinstance(error.__cause__, RemoteTraceback) else repr(error)
            found = utils.FailedJobError(
                f"Job {self.job_id} failed during processing with trace:\n{_RULE}\n{trace}\n{_RULE}\n"
                f"You can check full logs with 'job.stderr()', or `millgrid logs {self._number}.{self._index}`"
            )
        found.__cause__ = error
        return found

    def _get_outcome_and_result(self) -> tuple[str, Any]:
        error = self.exception()
        if isinstance(error, utils.FailedJobError):
            return "error", str(error)
        if error is not None:
            raise error
        return "success", self._read().value

    def _read(self) -> Outcome:
        """The call's outcome; waits for it. A result that died with its worker is made again."""
        followed, name = self._followed(), self.job._known.name if self.job._known is not None else "function"
        for _ in range(results.LOST_RETRIES + 1):
            if self._outcome is not None:
                break
            task = followed.ended(self._index, wait=True)
            assert task is not None, "it was waited for"
            found = results._of_task(followed.client, task, name)
            if found is None:
                followed.again(self._index)
            else:
                self._outcome = found[0]
        if self._outcome is None:
            hint = "the function ran; only its result was lost"
            self._outcome = Outcome(error=ResultLost(f"the result of `{name}` is lost", hint=hint))
        return self._outcome

    def _get_logs_string(self, name: str) -> str | None:
        if self._task().attempt == 0:
            return None
        return separated("".join(self.job.logs(self._index, stream="stderr")), name)

    def __del__(self) -> None:
        if self.__dict__.get("_cancel_at_deletion") and not self.done():
            self.cancel(check=False)

    def __getstate__(self) -> dict[str, Any]:
        return {**self.__dict__, "_grid": None, "_submitted": None, "_outcome": None}


class MillgridExecutor(core.Executor):
    """Submits calls as jobs of the grid, and many together as one array.

    Args:
        folder: As submitit wants it; nothing is written there.
        max_num_timeout: How often a call that has checkpoints is started again when its time limit is over.
        client: The grid; by default that of the innermost `with millgrid.dev()`, else `millgrid.Client()`.
        python: The interpreter on the workers.
    """

    job_class = MillgridJob

    def __init__(
        self, folder: str | Path, max_num_timeout: int = 3, *, client: Client | None = None, python: str | None = None
    ) -> None:
        super().__init__(folder)
        self.max_num_timeout = max_num_timeout
        self._client = client or _default.client()
        self._afternotok: list[int] = []
        if python is not None:
            self.parameters["python"] = python

    @classmethod
    def affinity(cls) -> int:
        """0: submitit uses it only where it is named."""
        return 0

    @classmethod
    def _valid_parameters(cls) -> set[str]:
        return set(CallOptions.__annotations__)

    def _internal_update_parameters(self, **kwargs: Any) -> None:
        options = converted(kwargs)
        afternotok = options.pop(AFTERNOTOK, [])
        if "labels" in options:
            options["labels"] = {**self.parameters.get("labels", {}), **options["labels"]}
        asked = {**self.parameters, **options}
        keep_iterators(cast(CallOptions, asked))
        payload.check(self._client, cast(CallOptions, asked))  # Wrong ones are told at once, and change nothing.
        self.parameters = asked
        if "after_failed" in options:
            self._afternotok = afternotok

    def _widen_afternotok(self, spec: jobs.JobSpec) -> None:
        """Lets a cancel meet `afternotok`, as in Slurm. On an older grid only a failure does."""
        if not self._afternotok or not self._client._grid.follows(UNSUCCESSFUL_RULES):
            return

        for dependency in spec.after:
            if dependency.condition == jobs.DEPENDENCY_CONDITION_FAILURE and dependency.job_id in self._afternotok:
                dependency.condition = jobs.DEPENDENCY_CONDITION_UNSUCCESSFUL

    def _internal_process_submissions(
        self, delayed_submissions: Sequence[utils.DelayedSubmission]
    ) -> list[core.Job[Any]]:
        client = self._client
        function = delayed_submissions[0].function
        name, options = payload.function_name(function), self.parameters
        calls = [(one.args, one.kwargs) for one in delayed_submissions]
        resumable = any(_checkpoints.method_of(one.function) is not None for one in delayed_submissions)
        if resumable or any(one.function is not function for one in delayed_submissions):
            calls = [((one.function, *one.args), one.kwargs) for one in delayed_submissions]
            function = _checkpoints.resumed if resumable else _apply
        if resumable:
            options = {"name": name, **_tried_again(options, self.max_num_timeout)}
        setup = CallSetup.of(client, cast(CallOptions, options))
        spec = make_spec(client, marked(function), setup, TaskShape())
        self._widen_afternotok(spec)
        spec.env["SUBMITIT_EXECUTOR"] = "millgrid"
        if many := len(calls) > 1:
            spec.env["MILLGRID_SUBMITIT_ARRAY"] = "{job}"
        tasks = ArrayTasks(client, setup, function)
        for args, kwargs in calls:
            tasks.append(arguments.TaskArguments.of(client._shared, [payload.pickled(args, kwargs, name)]))
        tasks.add_to(spec)
        s3_access.drop_result_output(client, spec)
        submitted = client._submit(spec)
        followed = _Followed(client, submitted.id)
        followed.job = submitted
        return [
            MillgridJob(self.folder, f"{submitted.id}_{at}" if many else str(submitted.id), followed=followed,
                        submission=one)
            for at, one in enumerate(delayed_submissions)
        ]  # fmt: skip


class AutoExecutor(MillgridExecutor):
    """A stand-in for `submitit.AutoExecutor`: it understands what scripts for Slurm say, also with `slurm_` in front.

    Args:
        folder: As submitit wants it; nothing is written there.
        cluster: `millgrid`, or nothing; for the others there is `submitit.AutoExecutor`.
        client: The grid.
        options: Those of Slurm and submitit that mean something here: `slurm_max_num_timeout`, `slurm_python`.
    """

    def __init__(
        self, folder: str | Path, cluster: str | None = None, *, client: Client | None = None, **options: Any
    ) -> None:
        if cluster not in (None, "millgrid"):
            raise refuse("cluster", f"`{cluster}` is not this one", f"use submitit.AutoExecutor(cluster={cluster!r})")
        python = options.pop("slurm_python", None)
        timeouts = options.pop("slurm_max_num_timeout", options.pop("max_num_timeout", 3))
        # An option about files, of which none are written here.
        options.pop("slurm_max_pickle_size_gb", None)
        unknown = [name for name in options if not name.startswith(("local_", "debug_"))]
        if unknown:
            raise refuse(unknown[0], "it has no meaning on a Millgrid grid", "give it to `update_parameters`?")
        super().__init__(folder, timeouts, client=client, python=python)


class MillgridJobEnvironment(job_environment.JobEnvironment):
    """The `submitit.JobEnvironment()` of a call on the grid, where submitit and this package are installed."""

    _env = {
        "job_id": "MILLGRID_JOB_ID", "array_job_id": "MILLGRID_SUBMITIT_ARRAY", "array_task_id": "MILLGRID_TASK_INDEX",
        "num_tasks": "MILLGRID_SUBMITIT_ONE", "num_nodes": "MILLGRID_SUBMITIT_ONE", "node": "MILLGRID_SUBMITIT_ZERO",
        "global_rank": "MILLGRID_SUBMITIT_ZERO", "local_rank": "MILLGRID_SUBMITIT_ZERO",
    }  # fmt: skip


def _apply(function: Any, *args: Any, **kwargs: Any) -> Any:
    return function(*args, **kwargs)


def _tried_again(options: dict[str, Any], timeouts: int) -> dict[str, Any]:
    """The options of calls that are started again so many times when their time is over."""
    retries, rules = options.get("retries", 0), options.get("retry_on", ())
    rules = [rules] if isinstance(rules, (str, int)) else list(rules)
    if not retries:
        rules = ["time_limit"]
    elif rules and "time_limit" not in rules:
        rules.append("time_limit")
    return {**options, "retries": retries + timeouts, **({"retry_on": rules} if rules else {})}
