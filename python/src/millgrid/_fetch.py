"""Downloads a job's files as `millgrid job fetch` does. Those in the grid's place need no AWS credentials."""

from __future__ import annotations

import contextlib
import csv
import http.client
import json
import re
import secrets
import shutil
import ssl
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any, BinaryIO

from . import _watch
from ._errors import MillgridError, NotFound, StorageError
from ._notice import logger
from ._text import one_line, printable
from ._views import JobInfo, word
from ._wire import LIST_OUTPUTS, LIST_RESULTS, RESULTS_RULES, jobs, results

if TYPE_CHECKING:
    from ._client import Client

PARALLEL_DOWNLOADS = 8
#: Tries for each file, and the timeout of each socket operation.
MAX_TRIES, TIMEOUT_SECONDS = 6, 60.0
#: The most files that an error names.
NAMED_FILES = 10

_FORMULA = re.compile("[\t\r\n]|\\s*[-=+@\uff1d\uff0b\uff0d\uff20]")
_NUMBER = re.compile(r"[-+]?(\d+(\.\d*)?|\.\d+)([eE][-+]?\d+)?", re.ASCII)


class JobFiles:
    """A job's published outputs, or with `failed` the files that its failed attempts left."""

    def __init__(self, client: Client, job: jobs.Job, *, failed: bool = False) -> None:
        self._client = client
        self._job = job
        self._failed = failed

    def pages(self, ranges: Sequence[jobs.IndexRange]) -> Iterator[Sequence[results.ResultFile]]:
        """The files of some tasks. Each page is read only when it is needed, because its URLs expire."""
        grid, job = self._client._grid, self._job
        if self._failed:
            grid.require_rules("failed", RESULTS_RULES)
        if self._failed or any(output.to_grid for output in job.spec.outputs):
            request = results.ListResultsRequest(job_id=job.id, ranges=ranges, failed=self._failed)
            yield from (page.files for page in grid.pages(LIST_RESULTS, request))
            return
        for page in grid.pages(LIST_OUTPUTS, jobs.ListOutputsRequest(job_id=job.id, ranges=ranges)):
            stored = (one for manifest in page.stored for one in self._client._storage.manifest(manifest))
            names = [field.name for field in jobs.OutputObject.DESCRIPTOR.fields]
            yield [
                results.ResultFile(**{name: getattr(one, name) for name in names}) for one in (*page.objects, *stored)
            ]

    def of_task(self, index: int) -> list[results.ResultFile]:
        """The files of one task."""
        return [file for page in self.pages([jobs.IndexRange(first=index, last=index, step=1)]) for file in page]

    def fetch(self, to: Path, ranges: Sequence[jobs.IndexRange]) -> list[Path]:
        """Downloads the files of some tasks, and returns their paths."""
        paths: dict[Path, None] = {}
        with ThreadPoolExecutor(PARALLEL_DOWNLOADS, "millgrid-fetch") as pool:
            for page in self.pages(ranges):
                files = {_below(to, self._name(file)): file for file in page}
                if not all(file.download_url for file in page):
                    self._client._storage.client()  # boto3 can't create clients in several threads at once.
                list(pool.map(self._download, files.values(), files))
                paths.update(dict.fromkeys(files))
        if paths and self._job.spec.array.HasField("rows"):
            self._write_table(to)
        if note := self._missing(has_files=bool(paths), is_whole=not ranges):
            logger.warning("millgrid: %s", note)
        return list(paths)

    def _name(self, file: results.ResultFile) -> str:
        task = f"{file.index}/" if self._job.task_count > 1 or self._job.spec.HasField("array") else ""
        return task + (f"attempt-{file.attempt}/" if self._failed else "") + file.path

    def _download(self, file: results.ResultFile, path: Path) -> None:
        with _replacing(path) as partial, partial.open("wb") as out:
            url = file.download_url
            headers = self._get(file, out) if url else self._client._storage.download(file.url, out)
            if headers.get("x-amz-meta-millgrid-executable") == "true":
                mode = partial.stat().st_mode
                partial.chmod(mode | (mode & 0o444) >> 2)
        etag = headers.get("etag")
        if file.etag and etag and etag.strip('"') != file.etag.strip('"'):
            logger.warning("millgrid: %s was overwritten after it was published", one_line(file.url))

    def _get(self, file: results.ResultFile, out: BinaryIO) -> dict[str, str]:
        url, problem = file.download_url, ""
        for failures in range(MAX_TRIES):
            time.sleep(0.1 * (2**failures - 1))
            try:
                return _copy(url, out)
            except urllib.error.HTTPError as error:
                error.close()
                problem = f"S3 answered {error.code} {error.reason}"
                if error.code == 404:
                    hint = "it has expired or was deleted; run the task again"
                    raise NotFound(f"there is no object {file.url}", hint=hint, reason="NO_SUCH_KEY") from None
                if error.code in (400, 403):  # The URL, or the credentials that signed it, may have expired.
                    url = next((one.download_url for one in self.of_task(file.index) if one.url == file.url), url)
            except (
                urllib.error.URLError,
                ConnectionError,
                TimeoutError,
                ssl.SSLError,
                http.client.HTTPException,
            ) as error:
                problem = str(getattr(error, "reason", error))
        hint = "this machine must be able to reach the grid's S3 endpoint; fetch again to retry"
        raise StorageError(f"can't download {file.url}: {problem}", hint=hint, reason="DOWNLOAD_FAILED")

    def _write_table(self, to: Path) -> None:
        records: list[dict[str, Any]] = []
        for task in _watch.pages(self._client._grid, jobs.ListTasksRequest(job_id=self._job.id, rows=True)):
            row = json.loads(task.row or "{}")
            values = row if isinstance(row, dict) else {"line": row}
            records.append({"directory": task.index, "state": word(jobs.TaskState, task.state)})
            records[-1].update({f"row.{name}": value for name, value in values.items()})
        names = list(dict.fromkeys(name for record in records for name in record))
        path = to / "tasks.csv"
        # The user's own `tasks.csv` may be the very table that the sweep came from.
        if path.exists() and not _is_table(path):
            path = to / f"tasks-{self._job.id}.csv"
        with _replacing(path) as partial, partial.open("w", encoding="utf-8", newline="") as out:
            table = csv.writer(out, lineterminator="\n")
            table.writerow(map(_cell, names))
            table.writerows([_cell(record.get(name, "")) for name in names] for record in records)

    def _missing(self, *, has_files: bool, is_whole: bool) -> str:
        """A sentence about the tasks that left no files; empty if nothing is missing."""
        job = JobInfo.of(self._job)
        if not self._job.spec.outputs:
            return f"job {job.id} has no outputs; to keep files, submit it with `outputs=['results/']`"
        if self._failed:
            return "" if has_files else f"job {job.id} has no files of failed attempts; they are kept for a day"
        others = [f"{count} {state}" for state, count in vars(job.tasks).items() if count and state != "succeeded"]
        if others and is_whole:
            hint = "; `fetch(to, failed=True)` gets the files of failed attempts" if job.tasks.failed else ""
            count = f"{job.task_count - job.tasks.succeeded} of {job.task_count} tasks"
            return f"job {job.id} has no results from {count}: {', '.join(others)}{hint}"
        return "" if has_files else f"job {job.id} has no such results: none were published, or they were deleted"


def written_files(client: Client, job: jobs.Job) -> str:
    """A sentence that names the files of a task whose outputs were not published; empty if none is known."""
    indexes = [index for group in job.failures if group.cause == jobs.CAUSE_STAGE_OUT for index in group.indexes]
    if not indexes:
        return ""
    try:
        files = JobFiles(client, job, failed=True).of_task(indexes[0])
        request = jobs.ListTasksRequest(job_id=job.id, ranges=[jobs.IndexRange(first=indexes[0], last=indexes[0])])
        (task,) = _watch.pages(client._grid, request)
    except MillgridError:  # The failure itself is what counts.
        return ""
    names = [f"`{file.path}`" for file in files if file.attempt == task.attempt]
    more = f" and {len(names) - NAMED_FILES} more" if len(names) > NAMED_FILES else ""
    hint = "get them within a day with `job.fetch(to, failed=True)`"
    return f"task {task.index} wrote {', '.join(names[:NAMED_FILES])}{more}; {hint}" if names else ""


def _below(directory: Path, name: str) -> Path:
    """The local path for a name that a worker has reported."""
    path = PurePath(name)
    links = ((directory / parent).is_symlink() for parent in path.parents[:-1])
    if not path.parts or path.anchor or ".." in path.parts or any(links):
        problem = f"`{one_line(name)}` would be written outside the directory `{directory}`"
        raise StorageError(problem, hint="choose an empty directory")
    return directory / path


@contextlib.contextmanager
def _replacing(path: Path) -> Iterator[Path]:
    """A temporary path, whose file replaces `path` once it is complete."""
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_name(f".millgrid-{secrets.token_hex(8)}")
    try:
        yield partial
        partial.replace(path)
    finally:
        partial.unlink(missing_ok=True)


def _copy(url: str, out: BinaryIO) -> dict[str, str]:
    """Replaces a file's content with the body of a GET, and returns its headers by lower-case name."""
    out.seek(0)
    out.truncate()
    with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS) as response:
        shutil.copyfileobj(response, out, 1 << 20)
        if response.length:
            raise ConnectionError("the connection ended before the file did")
        return {name.lower(): value for name, value in response.headers.items()}


def _is_table(path: Path) -> bool:
    header = b"directory,state"
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(len(header)) == header


def _cell(value: object) -> str:
    """A value as text that a spreadsheet doesn't run as a formula."""
    text = value if isinstance(value, str) else json.dumps(value, separators=(",", ":"), ensure_ascii=False)
    return ("'" if _FORMULA.match(text) and not _NUMBER.fullmatch(text) else "") + printable(text)
