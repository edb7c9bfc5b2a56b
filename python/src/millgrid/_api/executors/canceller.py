"""Takes an executor's calls back: for their user, or because too many have failed."""

from __future__ import annotations

from concurrent.futures import CancelledError
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from ..._base._notice import logger
from ..._base._wire import CANCEL_JOB, jobs, request_id
from ..._calls.answers import results
from ..._errors import MillgridError
from ..._transfer.threads import is_interrupted
from .calls import Call, GridFuture, Job, Task
from .ledger import Ledger
from .recall import recall

if TYPE_CHECKING:
    pass


class Canceller(Ledger):
    """Cancels calls that have not begun."""

    def _has_given_up(self) -> bool:
        return self._broken is not None or 0 < self._max_failures <= self._failures

    def _break(self, error: BaseException) -> None:
        """Fails all calls, as a process pool does when its initializer raises, unless some have had another one."""
        with self._changed:
            if self._broken is not None or len(self._initializer_hashes) > 1:
                return
            self._broken = error
            self._changed.wait_for(lambda: not any(call.sending for call in self._open_calls))
            job_ids = {task.job.job_id for task in self._open_tasks if not task.ended}
            self._notify()

        for job_id in job_ids:
            # A task that isn't cancelled fails by itself.
            with suppress(MillgridError):
                self._client._grid.call(CANCEL_JOB, jobs.CancelJobRequest(request_id=request_id(), job_id=job_id))

    def _count_failure(self) -> None:
        with self._changed:
            if not self._max_failures:
                return
            self._failures += 1
            if self._failures != self._max_failures:
                return
            calls = list(self._open_calls)
        logger.warning("millgrid: `max_failures=%d` is reached; further calls are cancelled", self._max_failures)
        self._elsewhere(self._take_back, calls)

    def _abandon(self, calls: list[Call]) -> None:
        """Ends unsent calls. One that was to be sent again counts as running, and can only fail."""
        if self._broken is not None:
            return self._settle([(call, results.Outcome(error=self._broken)) for call in calls])
        self._cancelled(calls)
        outcome = results.Outcome(error=CancelledError("the executor has reached `max_failures`"))
        self._settle([(call, outcome) for call in calls])

    def _cancel(self, call: Call, future: GridFuture[Any]) -> bool:
        if not future.done():
            if call.sending and is_interrupted():
                self._stop_present_upload()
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
