"""Tells the user of the packages that calls have imported in another version than this machine's."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from ..._base._notice import logger
from ..._base._wire import CALLS_VARIABLE, GET_JOB, jobs
from ..._errors import MillgridError
from ..._following import _logs
from ..._following._watch import pages
from ..._ship._files import job_word
from ..._text import one_line
from ..._transfer import threads
from ..processes import tell_seeding

if TYPE_CHECKING:
    from ..._api._client import Client

#: The most earlier steps that one read of results looks at.
MAX_STEPS = 32
_FRAME = b"differs "


def tell(client: Client, name: str, worker: str, frame: bytes) -> None:
    """Warns of a frame `differs`, once for each package and pair of versions."""
    difference = one_line(frame.removeprefix(_FRAME).decode(errors="replace"))
    if _is_new(client, difference):
        logger.warning(
            "millgrid: `%s` ran on %s with another major version of a package, so its results may differ: %s; "
            "install yours there with `env=millgrid.Env.current()`",
            name,
            worker,
            difference,
        )


def tell_of_earlier_steps(client: Client, job: jobs.Job) -> None:
    """Warns of the first task of each job of calls whose results this job has read, since nobody may read those."""
    readers, room = [job], MAX_STEPS
    while readers and room:
        words = {job_word(one.source) or "" for reader in readers for one in reader.spec.inputs}
        ids = sorted(int(word) for word in words if word.isdecimal())
        new = [job_id for job_id in ids if _is_new(client, f"job {job_id}")][:room]
        room -= len(new)
        readers = threads.each(lambda job_id: _tell_of_step(client, job_id), new, _logs.FEW_LOGS) if new else []


def _tell_of_step(client: Client, job_id: int) -> jobs.Job:
    """Returns the job, or an empty one. A step that can't be read is no reason to withhold results."""
    job = jobs.Job()
    with contextlib.suppress(MillgridError):
        job = client._grid.call(GET_JOB, jobs.GetJobRequest(job_id=job_id))
        if CALLS_VARIABLE not in job.spec.env or job.spec.reuse:
            return job

        task = next(iter(pages(client._grid, jobs.ListTasksRequest(job_id=job_id, page_size=1))), None)
        if task is None or task.state != jobs.TASK_STATE_SUCCEEDED:
            return job

        frames, _ = _logs.whole(client._grid, job_id, task.index, task.attempt, jobs.LOG_STREAM_STDOUT)
        for frame in frames.split(b"\n"):
            if frame.startswith(_FRAME):
                tell(client, job.name, task.worker, frame)
            elif frame.startswith(b"seeds "):
                tell_seeding(client, one_line(frame.removeprefix(b"seeds ").decode(errors="replace")))
    return job


def _is_new(client: Client, subject: str) -> bool:
    token = object()
    return client._told_reloads.setdefault(("versions", subject), token) is token
