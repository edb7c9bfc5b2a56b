"""Downloads a job's files page by page, and notes which attempt each came from."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from .. import _rows, _watch
from .._grid import Grid
from .._notice import logger
from .._text import one_line
from .._views import OutOfDate
from .._wire import CALLS_VARIABLE, jobs, results
from . import record
from .directory import Directory, Fetched, TaskResult
from .listing import JobFiles
from .record import FetchedAttempt, FetchedFile, FetchedJob
from .transfer import Obstacle, Transfers

PARALLEL_DOWNLOADS = 8
#: The most tasks that one request names one by one.
NAMED_TASKS = 200


@dataclass
class _Page:
    """One page of files, which is listed again if its URLs expire or it needs copies."""

    token: str
    files: Sequence[results.ResultFile] = ()
    #: The files' tasks, by index.
    tasks: dict[int, jobs.Task] = field(default_factory=dict)
    #: The places of the files that were written or are missing.
    settled: set[str] = field(default_factory=set)


def present_results(grid: Grid, earlier: FetchedJob, out_of_date: OutOfDate | None) -> dict[int, TaskResult | None]:
    """The present results of the tasks whose files an earlier fetch has recorded as current."""
    indexes = {task.index for task in earlier.tasks if task.status == record.CURRENT}

    found: dict[int, TaskResult | None] = {}
    for task in _tasks(grid, earlier.job_id, indexes, with_details=False):
        is_out_of_date = out_of_date is not None and out_of_date.includes(task.index)
        has_succeeded = task.state == jobs.TASK_STATE_SUCCEEDED
        found[task.index] = TaskResult(task.attempt, task.revision, is_out_of_date) if has_succeeded else None
    return found


def _tasks(grid: Grid, job_id: int, indexes: set[int], *, with_details: bool) -> Iterator[jobs.Task]:
    """The tasks with these indexes. The details are their rows and attempts."""
    ascending = sorted(indexes)
    for start in range(0, len(ascending), NAMED_TASKS):
        ranges = _watch.ranges_of(ascending[start : start + NAMED_TASKS])
        request = jobs.ListTasksRequest(job_id=job_id, ranges=ranges, rows=with_details, attempts=with_details)
        yield from _watch.pages(grid, request)


class Downloader:
    """The download of one job's files into a directory. Each file is in `fetched` as soon as it is written."""

    def __init__(self, files: JobFiles, directory: Directory, out_of_date: OutOfDate | None, fetched: Fetched) -> None:
        self._files = files
        self._job = files.job
        self._selection = files.selection
        self._directory = directory
        self._out_of_date = out_of_date
        self._fetched = fetched
        self._transfers = Transfers(files.client._storage, directory.path, files.selection)
        self._adding = threading.Lock()
        # Most fetches need no copy, and signing their URLs takes the coordinator as long again.
        self._lists_copies = files.selection.revision is not None
        self._uses_links = True

    def run(self) -> None:
        """Downloads all pages. No thread writes a file any more once this has returned or raised."""
        pool = ThreadPoolExecutor(PARALLEL_DOWNLOADS, "millgrid-fetch")
        try:
            token = self._download_page(_Page(""), pool)
            while token:
                token = self._download_page(_Page(token), pool)
            self._fetched.is_finished = True
        finally:
            self._transfers.stop()
            pool.shutdown(cancel_futures=True)

    def _download_page(self, page: _Page, pool: ThreadPoolExecutor) -> str:
        """Returns the token of the next page."""
        while True:
            answer = self._files.page(page.token, copies=self._lists_copies)
            page.files = answer.files
            page.tasks = self._tasks_of(answer.files)

            settled_before = len(page.settled)
            obstacles = self._download(page, pool)
            if Obstacle.OVERWRITTEN in obstacles:
                self._lists_copies = True
            elif Obstacle.DENIED not in obstacles:
                self._note_listed(page)
                return answer.next_page_token
            elif len(page.settled) == settled_before:
                # Fresh URLs are refused where the coordinators may not read.
                logger.warning("millgrid: S3 refuses the grid's links; trying your own AWS credentials")
                self._uses_links = False

    def _tasks_of(self, files: Sequence[results.ResultFile]) -> dict[int, jobs.Task]:
        """The tasks of some files, with their rows and attempts."""
        indexes = {file.index for file in files}
        tasks = _tasks(self._files.client._grid, self._job.id, indexes, with_details=True)
        return {task.index: task for task in tasks}

    def _download(self, page: _Page, pool: ThreadPoolExecutor) -> set[Obstacle]:
        """Downloads the files of a page that aren't settled yet. Returns the reasons to list it again."""
        wanted = self._wanted(page)
        for place in wanted:
            self._directory.make_way(place)

        obstacles = pool.map(lambda place: self._download_file(page, wanted[place], place), wanted)
        return {obstacle for obstacle in obstacles if obstacle is not None}

    def _wanted(self, page: _Page) -> dict[str, results.ResultFile]:
        """The files of a page by their places. Workers report the paths, so all are checked before any is written."""
        wanted: dict[str, results.ResultFile] = {}
        for file in page.files:
            if not self._uses_links:
                file.download_url = file.copy_download_url = ""

            place = self._place(file)
            # A file with several destinations is read where that needs no credentials.
            is_better = place not in wanted or bool(file.download_url)
            if is_better and place not in page.settled and not self._files.is_runner_file(file):
                wanted[place] = file
        return wanted

    def _place(self, file: results.ResultFile) -> str:
        is_array = self._job.task_count > 1 or self._job.spec.HasField("array")
        task = f"{file.index}/" if is_array and self._selection.call_index is None else ""
        attempt = f"attempt-{file.attempt}/" if self._selection.failed else ""
        return self._directory.place(task + attempt + file.path)

    def _download_file(self, page: _Page, file: results.ResultFile, place: str) -> Obstacle | None:
        outcome = self._transfers.fetch(file, place, has_copies=self._lists_copies)
        if outcome is Obstacle.OVERWRITTEN or outcome is Obstacle.DENIED:
            return outcome

        with self._adding:
            page.settled.add(place)
            if isinstance(outcome, FetchedFile):
                self._add(page, file, outcome)
            else:
                self._fetched.missing.add(place)
                self._fetched.unwritten.setdefault(file.index, set()).add(place)
        return None

    def _add(self, page: _Page, file: results.ResultFile, written: FetchedFile) -> None:
        """Adds a file that was written to the entry of its attempt."""
        attempts = self._fetched.attempts
        if (file.index, file.attempt) not in attempts:
            attempts[file.index, file.attempt] = self._attempt_of(page.tasks.get(file.index, jobs.Task()), file)
        attempts[file.index, file.attempt].files.append(written)

        if written.overwritten:
            path = self._directory.path / written.path
            problem = f"{file.url} was overwritten after it was published: `{path}` has the newer content"
            logger.warning("millgrid: %s", one_line(problem))

    def _attempt_of(self, task: jobs.Task, file: results.ResultFile) -> FetchedAttempt:
        revision_of_attempt = next((one.revision for one in task.attempts if one.number == file.attempt), None)
        status = self._status_of(file)
        is_out_of_date = self._out_of_date is not None and self._out_of_date.includes(file.index)

        return FetchedAttempt(
            index=file.index,
            attempt=file.attempt,
            revision=file.revision if file.HasField("revision") else revision_of_attempt,
            parameters=_rows.parse(task.row) if task.row else None,
            status=status,
            out_of_date=is_out_of_date and status == record.CURRENT,
            reused_from=(task.reused_job_id or None) if task.attempt == file.attempt else None,
            resumed=file.attempt > 1 and self._job.spec.HasField("checkpoint"),
        )

    def _status_of(self, file: results.ResultFile) -> str:
        if self._selection.failed:
            return record.FAILED
        return record.SUPERSEDED if file.superseded else record.CURRENT

    def _note_listed(self, page: _Page) -> None:
        """The fetch of a call and that of its job put the same file at different paths."""
        if CALLS_VARIABLE not in self._job.spec.env:
            return

        for file in page.files:
            if self._status_of(file) == record.CURRENT:
                paths = (file.path, f"{file.index}/{file.path}")
                self._fetched.unwritten.setdefault(file.index, set()).update(paths)
