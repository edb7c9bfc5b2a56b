"""What a fetch says about the files that it didn't download."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from .. import _watch
from .._text import counted
from .._views import TaskCounts
from .._wire import jobs
from . import record
from .directory import Fetched
from .listing import JobFiles, has_outputs

#: The most tasks that are searched for superseded results.
MAX_SEARCHED_TASKS = 100_000


def of(files: JobFiles, fetched: Fetched) -> Iterator[str]:
    """The notes on a download that has finished."""
    job, selection = files.job, files.selection
    has_files = bool(fetched.attempts or fetched.missing)

    if not has_outputs(job.spec) and not has_files:
        yield f"job {job.id} has no outputs; to keep files, submit it with `outputs=['results/']`"
    elif selection.revision is not None:
        yield from _on_revision(job, selection.revision, fetched, has_files=has_files)
    elif not selection.failed:
        yield from _on_missing(job, has_files=has_files, is_whole_job=not selection.ranges)
        yield from _on_superseded(files)
    elif not has_files:
        yield f"job {job.id} has no files of failed attempts; they are kept for a day"


def _on_revision(job: jobs.Job, revision: int, fetched: Fetched, *, has_files: bool) -> Iterator[str]:
    superseded = sum(attempt.status == record.SUPERSEDED for attempt in fetched.attempts.values())
    if not has_files:
        yield f"job {job.id} has no such results of revision {revision}"
    elif superseded:
        yield f"these are results of revision {revision}; a retry has superseded those of {counted(superseded, 'task')}"


def _on_missing(job: jobs.Job, *, has_files: bool, is_whole_job: bool) -> Iterator[str]:
    counts = vars(TaskCounts.of(job.tasks))
    others = [f"{count} {state}" for state, count in counts.items() if count and state != "succeeded"]
    may_have_left_files = job.tasks.failed or job.tasks.cancelled
    hint = "; `fetch(to, failed=True)` gets what failed or cancelled attempts left" if may_have_left_files else ""

    if others and is_whole_job:
        tasks = f"{job.task_count - job.tasks.succeeded} of {job.task_count} tasks"
        yield f"job {job.id} has no results from {tasks}: {', '.join(others)}{hint}"
    elif not has_files:
        yield f"job {job.id} has no such results: none were published{hint}"


def _on_superseded(files: JobFiles) -> Iterator[str]:
    # A retry that supersedes results adds a revision.
    if not files.job.revisions:
        return

    request = jobs.ListTasksRequest(job_id=files.job.id, ranges=files.selection.ranges)
    tasks = itertools.islice(_watch.pages(files.client._grid, request), MAX_SEARCHED_TASKS)
    revisions = sorted({revision for task in tasks for revision in task.superseded_revisions})
    if revisions:
        named = f"revision{'s' if len(revisions) > 1 else ''} {', '.join(map(str, revisions))}"
        yield f"a retry has superseded results of {named}; `fetch(to, revision={revisions[-1]})` downloads them"
