"""Follows the jobs of one executor, all of them by one stream."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

from .._base._wire import WATCH_JOBS, Duration, jobs
from .._connection import forks
from .._errors import MillgridError
from .._records._states import FINAL_TASK_STATES
from ._watch import Change, Hub, Listener, Subscription, Watch, closed_error, pages

#: The time for which the grid may hold back changes other than ends of tasks, to batch them.
PATIENCE = Duration(nanos=20_000_000)


class _Followed(Subscription):
    """A subscription to one job of a group. Its news come from two threads, and older ones may come later: listeners
    compare the numbers of attempts."""

    def tell(self, change: Change) -> None:
        with self._lock:
            if not self.closed:
                self._listener(change)


class Group(Watch):
    """A watch of the tasks of all jobs with one label: one stream, whatever is submitted while it goes on.

    As long as the stream goes on no news is missed. Where another one has to begin, ended tasks are listed.
    """

    def __init__(self, hub: Hub, label: tuple[str, str]) -> None:
        super().__init__(hub)
        self._label = label
        self._lock = threading.Lock()
        self._running = False
        #: Set once the stream has begun, or can't begin.
        self._ready = threading.Event()
        self._error: MillgridError | None = None
        #: The number of streams begun so far.
        self._beginnings = 0
        self._followed: dict[int, Subscription] = {}
        #: The newest job that anybody followed.
        self._newest = 0
        #: News of jobs that are newer than any that is followed: they may come before the answer to a job's submit.
        self._early: dict[int, list[Change]] = {}
        #: Called when the watch is stopped, as by the close of its client.
        self.on_stop: Callable[[], None] = lambda: None
        hub.add(self)

    @property
    def is_stopped(self) -> bool:
        """Whether the watch has ended for good."""
        return self._stopped

    def stop(self) -> None:
        super().stop()
        self.on_stop()

    def begin(self, patience: float | None = None) -> int:
        """Waits until the stream has begun, and begins it if need be.

        Args:
            patience: Seconds to wait; by default the client's timeout.
        Returns:
            What `follow` needs for a job that is submitted after this.
        Raises:
            MillgridError: The grid refuses to tell.
            Closed: The client was closed.
        """
        with self._lock:
            if self._stopped:
                raise closed_error()
            if not self._running:
                self._running, self._error, self.token = True, None, ""
                self._ready.clear()
                threading.Thread(target=self._run, name="millgrid-watch", daemon=True).start()
        self._ready.wait(self._hub._grid.timeout if patience is None else patience)
        if self._error is not None:
            raise self._error
        return self._beginnings

    def follow(self, job_id: int, listener: Listener, begun: int) -> Subscription:
        """Tells `listener`, on another thread or at once on this one, all that happens to the tasks of a job.

        Args:
            job_id: Higher than any that was followed before.
            begun: What `begin` returned before the job was submitted.
        """
        subscription = _Followed(job_id, True, listener)
        subscription.stream = self
        with self._lock:
            self._followed[job_id] = subscription
            self._newest = job_id
            missed = begun != self._beginnings or not self._running
            early, self._early = self._early.get(job_id, []), {}
        self._hub.waits()
        # No lock is held meanwhile: listeners close subscriptions while they hold locks of their own.
        for change in early:
            subscription.tell(change)
        if missed:
            self.begin()
            self._list(subscription)
        return subscription

    def closed(self, subscription: Subscription) -> None:
        with self._lock:
            self._followed.pop(subscription.job_id, None)

    def open(self) -> list[Subscription]:
        with self._lock:
            return list(self._followed.values())

    def _over(self) -> bool:
        # The stream goes on without jobs, too: the next one may come in a moment.
        return self._stopped

    def _is_idle(self) -> bool:
        return self._ready.is_set() and not self._followed

    def _gives_up(self) -> bool:
        with self._lock:
            if self._stopped or self._is_idle():
                self._running = False
            return not self._running

    def _request(self) -> jobs.WatchJobsRequest:
        return jobs.WatchJobsRequest(labels=dict([self._label]), tasks=True, patience=PATIENCE)

    def _open(self, request: jobs.WatchJobsRequest) -> tuple[Any, int, int]:
        call, slot, generation = self._hub._grid.stream_of_leader(WATCH_JOBS, request)
        forks.end_when_idle(call, self._is_idle)
        return call, slot, generation

    def _refused(self, error: MillgridError) -> None:
        with self._lock:
            self._running, self._error = False, error
        self._ready.set()
        for one in self.open():
            one.tell(Change(index=1 << 62, error=error))

    def _tell(self, message: jobs.WatchJobsResponse) -> None:
        if message.reset:
            with self._lock:
                self._beginnings += 1
            self._ready.set()
            for one in self.open():
                self._list(one)
        tasks: dict[int, list[jobs.Task]] = {}
        for task in message.tasks:
            tasks.setdefault(task.job_id, []).append(task)
        for job_id, own in tasks.items():
            change = Change(index=message.index, tasks=own)
            with self._lock:
                subscription = self._followed.get(job_id)
                if subscription is None and job_id > self._newest:
                    self._early.setdefault(job_id, []).append(change)
            if subscription is not None:
                subscription.tell(change)

    def _list(self, subscription: Subscription) -> None:
        asked = jobs.ListTasksRequest(job_id=subscription.job_id, states=FINAL_TASK_STATES)
        subscription.tell(Change(index=0, tasks=list(pages(self._hub._grid, asked))))
