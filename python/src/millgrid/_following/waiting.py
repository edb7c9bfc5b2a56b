"""Interrupts and timeouts during a wait for jobs."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from .._base._notice import logger
from .._base._wire import jobs
from .._records._states import job_ended

if TYPE_CHECKING:
    from .._api.jobs._jobs import Job

_IDLE_STATES = {jobs.JOB_STATE_WAITING: "waiting", jobs.JOB_STATE_QUEUED: "queued"}


@contextlib.contextmanager
def telling_interrupt(waited: Sequence[Job]) -> Iterator[None]:
    """Says that Ctrl-C ends only the wait for these jobs."""
    try:
        yield
    except KeyboardInterrupt:
        ids = " ".join(str(job.id) for job in waited)
        way_out = f"`job.cancel()` or `millgrid cancel {ids}` does that"
        logger.warning("millgrid: stopped waiting; nothing was cancelled (%s)", way_out)
        raise


def timeout_hint(last_seen: Iterable[jobs.Job], way_out: str = "wait again, or cancel it") -> str:
    """The hint of a `WaitTimeout`, from what the watch has told so far. A job that doesn't run comes first."""
    unfinished = [job for job in last_seen if not job_ended(job)]
    for job in unfinished:
        if state := "held" if job.held else _IDLE_STATES.get(job.state):
            return f"job {job.id} is {state}, and `job.explain()` says why; {way_out}"

    running = next((job for job in unfinished if job.state == jobs.JOB_STATE_RUNNING), None)
    return way_out if running is None else f"job {running.id} is still running; {way_out}"
