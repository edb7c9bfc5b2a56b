"""Asks the grid where a job's time went, which size its tasks need, and what a running task does."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from .._base._warnings import warn
from .._base._wire import COUNT_JOBS, EXEC_TASK, GET_JOB_USAGE, execs, insights, jobs, request_id
from .._errors import InvalidArgument, Refused
from .._records.profiles import TaskProcess, TaskSize, TimeSplit, process_of, size_of, time_split_of
from .._syntax._grammar import refuse

if TYPE_CHECKING:
    from .._connection._grid import Grid

_GROUPINGS = {
    "owner": insights.CountJobsRequest.GROUP_BY_OWNER,
    "queue": insights.CountJobsRequest.GROUP_BY_QUEUE,
    "name": insights.CountJobsRequest.GROUP_BY_NAME,
}


def time_split(grid: Grid, job_id: int) -> TimeSplit | None:
    usage = grid.call(GET_JOB_USAGE, insights.GetJobUsageRequest(job_id=job_id))
    return time_split_of(usage.time_split) if usage.time_split.tasks else None


def size(grid: Grid, job_id: int) -> TaskSize | None:
    usage = grid.call(GET_JOB_USAGE, insights.GetJobUsageRequest(job_id=job_id))
    return size_of(usage.size) if usage.size.tasks else None


def sizes(grid: Grid, by: str, queue: str, labels: Mapping[str, str]) -> dict[str, list[TaskSize]]:
    request = insights.CountJobsRequest(filter=jobs.ListJobsRequest(all=True, queue=queue, labels=labels), sizes=True)
    if by in _GROUPINGS:
        request.group_by = _GROUPINGS[by]
    elif by.startswith("label:") and by != "label:":
        request.group_by = insights.CountJobsRequest.GROUP_BY_LABEL
        request.label = by.removeprefix("label:")
    else:
        raise refuse("by", f"`{by}` is not `owner`, `queue`, `name` or `label:KEY`")

    counts = grid.call(COUNT_JOBS, request)
    counted = sum(number for _, number in counts.total.jobs.ListFields())
    sized = sum(one.jobs for group in counts.groups for one in group.sizes)
    if sized < counted:
        warn(f"the sizes leave out {counted - sized} of {counted} jobs; select fewer, or upgrade the coordinators")
    return {group.key: [size_of(one) for one in group.sizes] for group in counts.groups}


def processes(grid: Grid, job_id: int, index: int | None) -> list[TaskProcess]:
    start = execs.ExecStart(list_processes=True)
    request = execs.ExecTaskRequest(job_id=job_id, index=index, exec_id=request_id(), start=start)

    try:
        listed = grid.call(EXEC_TASK, request).processes
    except InvalidArgument as error:
        # A coordinator before 0.7.0 takes the request for an empty command.
        if "the command is empty" in str(error):
            raise Refused("the grid's coordinators are too old to list processes; upgrade them") from None
        if error.field == "index" and index is None:
            error.hint = "name one, as in `job.ps(INDEX)`"
        raise
    except Refused as error:
        if error.reason == "NOT_RUNNING":
            error.hint = "only a running task has processes; see `job.tasks()` or `job.explain()`"
        raise

    if listed.omitted:
        warn(f"{listed.omitted} more processes of the task are not listed")
    return [process_of(process) for process in listed.processes]
