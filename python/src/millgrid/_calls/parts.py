"""An executor spreads its calls over many jobs. The results of one of them must not pass for all."""

from __future__ import annotations

from typing import TYPE_CHECKING

from .. import _names, _warnings
from .._grammar import refuse
from .._wire import jobs

if TYPE_CHECKING:
    from .._jobs import Job

#: A label of all jobs of an executor.
LABEL = "millgrid.executor"


def check_whole(job: Job, known: jobs.Job) -> None:
    """Warns that a job is an executor's, whose other calls may never have been sent.

    Raises:
        InvalidArgument: The job was chosen by a name that other jobs of its executor have too.
    """
    executor = known.spec.labels.get(LABEL)
    if not executor:
        return

    hint = (
        f"`millgrid ls --all --label {LABEL}={executor}` lists its jobs, which you can read by number; "
        "for results that outlive the script, use `millgrid.remote(f).map`"
    )
    if job._found_by_name:
        namesakes = _names.named(job._client._grid, jobs.ListJobsRequest(labels={LABEL: executor}), known.name)
        if any(other.id != known.id for other in namesakes):
            raise refuse("job", f"job {known.id} has only a part of an executor's calls of `{known.name}`", hint)
    _warnings.log(f"job {known.id} may have only a part of an executor's calls: {hint}")
