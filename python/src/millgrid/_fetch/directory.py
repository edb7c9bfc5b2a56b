"""A directory that may hold the files of earlier fetches: which of them are strays, and which `replace` deletes.

The rules are the command line's (`cli/src/commands/job/fetch/directory.rs`).

*Invariant*: a file is deleted only if the record names it, its content is unchanged, and no link leads to it.
"""

from __future__ import annotations

import bisect
import contextlib
import fcntl
import os
import stat
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path, PurePath

from .._errors import StorageError
from .._text import counted, one_line
from . import record
from .listing import Selection
from .record import FetchedAttempt, FetchedFile, FetchedJob, Record, files_of

#: The most other jobs that warnings name, and the most places of one job's files.
NAMED = 5
#: The tries to lock a directory, and the pause after each: ten seconds in all.
LOCK_TRIES, LOCK_PAUSE_SECONDS = 500, 0.02


@dataclass(frozen=True)
class TaskResult:
    """The attempt by which a task has succeeded."""

    attempt: int
    revision: int
    is_out_of_date: bool

    def is_of(self, task: FetchedAttempt) -> bool:
        """Whether an entry of a record names this attempt."""
        return task.attempt == self.attempt and task.revision in (None, self.revision)


@dataclass
class Fetched:
    """What one fetch has found and written so far."""

    #: The attempts with the files that were written, by index and attempt.
    attempts: dict[tuple[int, int], FetchedAttempt] = field(default_factory=dict)
    table: FetchedFile | None = None
    #: By index, the present result, if any, of each task whose files the record had as current.
    results: dict[int, TaskResult | None] = field(default_factory=dict)
    #: By index, the paths at which an earlier fetch may have put listed files that this one doesn't write.
    unwritten: dict[int, set[str]] = field(default_factory=dict)
    #: The paths of the files that were listed, and no longer exist on S3.
    missing: set[str] = field(default_factory=set)
    #: Whether all pages were listed and downloaded.
    is_finished: bool = False

    def files(self) -> list[FetchedFile]:
        """The files that were written, without the table."""
        return files_of(self.attempts.values())

    def places(self) -> list[str]:
        """The paths of those files, by task and attempt."""
        attempts = (self.attempts[key] for key in sorted(self.attempts))
        return [path for attempt in attempts for path in sorted({file.path for file in attempt.files})]


class Directory:
    """The destination of a fetch. With `replaces`, the files of earlier fetches are deleted."""

    def __init__(self, path: Path, *, replaces: bool) -> None:
        self.path = path
        self.replaces = replaces
        self._earlier: Record | None = None
        #: The reason why the record can't be read.
        self._damage = ""
        try:
            self._earlier = Record.read(path)
        except (OSError, ValueError) as error:
            self._damage = str(error)

        replaced_jobs = self._earlier.jobs if self._earlier and replaces else []
        self._replaceable = {file.path: file for job in replaced_jobs for file in job.files()}
        self._replaceable_paths = sorted(self._replaceable)

    @property
    def lacks_record(self) -> bool:
        """Whether the directory has no record, not even a damaged one."""
        return self._earlier is None and not self._damage

    def earlier_entry(self, job: FetchedJob) -> FetchedJob | None:
        """The files of this job that earlier fetches have written, if any."""
        return next(filter(job.is_same_job, self._earlier.jobs), None) if self._earlier else None

    def place(self, name: str) -> str:
        """The path below the directory for an untrusted name. An output that is named like a record gets a prefix.

        Raises:
            StorageError: The name leads out of the directory.
        """
        parts = (f"output{part}" if part.lower() == record.NAME else part for part in name.split("/"))
        below = PurePath("/".join(parts))
        if not self._contains(below):
            problem = f"`{one_line(name)}` would be written outside the directory `{self.path}`"
            raise StorageError(problem, hint="choose an empty directory")
        return below.as_posix()

    def make_way(self, place: str) -> None:
        """With `replaces`, deletes the earlier files that keep a new one from being written: one in place of its
        directory, or those in a directory of its name. All others are deleted only when the download has succeeded."""
        if not self._replaceable:
            return

        # `0` is the character after `/`.
        start = bisect.bisect_left(self._replaceable_paths, f"{place}/")
        end = bisect.bisect_left(self._replaceable_paths, f"{place}0")
        above = [parent.as_posix() for parent in PurePath(place).parents]

        for path in [*above, *self._replaceable_paths[start:end]]:
            if path in self._replaceable:
                self._delete(self._replaceable[path])

    def settle(self, job: FetchedJob, selection: Selection, fetched: Fetched) -> list[str]:
        """Records a fetch of `job`, however far it got, and carries out `replace`. Returns remarks for the user."""
        with self._lock():
            current = self._read_again()
            had_jobs = bool(current.jobs)
            remarks = self._remark_on_damage() + self._forget_overwritten(current, job, selection, fetched)

            # Files that the grid has lost may have their last copy here.
            deletes = self.replaces and fetched.is_finished and not fetched.missing
            if deletes:
                remarks += self._delete_earlier(current, fetched)

            if earlier := next(filter(job.is_same_job, current.jobs), None):
                job.take_files_of(earlier)
            others = [other for other in current.jobs if other is not earlier and other.files()]
            _update_statuses(job, selection, fetched)
            # After a refusal, there is nothing that other files could be mistaken for.
            if fetched.is_finished or fetched.attempts:
                remarks += self._warn_of_strays(others, job, selection, has_deleted=deletes)

            _add_files(job, fetched)
            remaining = [*others, job] if job.files() else others
            if had_jobs or remaining:
                Record(jobs=sorted(remaining, key=lambda one: one.job_id)).write(self.path)
        return remarks

    @contextlib.contextmanager
    def _lock(self) -> Iterator[None]:
        """Keeps other fetches from changing the record. Some file systems can't lock a directory, and the user's own
        script may hold the lock, so a fetch also goes on without it."""
        with contextlib.ExitStack() as opened:
            with contextlib.suppress(OSError):
                descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
                opened.callback(os.close, descriptor)
                _try_to_lock(descriptor)
            yield

    def _read_again(self) -> Record:
        """The record as it is now: another fetch may have ended meanwhile."""
        try:
            return Record.read(self.path) or Record()
        except (OSError, ValueError):
            return Record()

    def _remark_on_damage(self) -> list[str]:
        if not self._damage:
            return []
        effect = "the files of earlier fetches are neither named nor deleted"
        return [f"can't read `{self.path / record.NAME}`, so {effect}: {self._damage}"]

    def _forget_overwritten(
        self, current: Record, job: FetchedJob, selection: Selection, fetched: Fetched
    ) -> list[str]:
        """Takes the files out of the record that are gone or were just overwritten. Returns warnings about the results
        of other jobs and calls among the latter."""
        written = {file.path for file in fetched.files()}
        if fetched.table:
            written.add(fetched.table.path)

        warnings = []
        for other in current.jobs:
            is_same_job = other.is_same_job(job)
            foreign = _other_calls(other, selection) if is_same_job else other.tasks
            count = sum(file.path in written for file in files_of(foreign))
            if count and not self.replaces:
                origin = f"other calls of {_title(other)}" if is_same_job else _title(other)
                warnings.append(f"overwrote {counted(count, 'file')} of {origin} in `{self.path}`")

            other.retain_files(lambda file: file.path not in written and self._find(file) is not None)
        return warnings[:NAMED]

    def _delete_earlier(self, current: Record, fetched: Fetched) -> list[str]:
        """Deletes the unchanged files in the record. Returns a remark if there were any."""
        # Where names ignore case, an earlier name may lead to a file that was just written.
        written = {self._identity(file) for file in fetched.files()} - {None}
        deleted = []

        def stays(file: FetchedFile) -> bool:
            if self._identity(file) in written:
                return False
            if not self._delete(file):
                return True
            deleted.append(file)
            return False

        for job in current.jobs:
            job.retain_files(stays)
        return [f"deleted {counted(len(deleted), 'file')} of earlier fetches"] if deleted else []

    def _delete(self, file: FetchedFile) -> bool:
        """Deletes a recorded file unless it has changed, and the directories that this empties; whether it did."""
        path = self.path / file.path
        if self._find(file) is None or not file.is_unchanged_at(path):
            return False
        try:
            path.unlink()
        except OSError:
            return False

        with contextlib.suppress(OSError):
            for parent in PurePath(file.path).parents[:-1]:
                (self.path / parent).rmdir()
        return True

    def _identity(self, file: FetchedFile) -> tuple[int, int] | None:
        found = self._find(file)
        return None if found is None else (found.st_dev, found.st_ino)

    def _find(self, file: FetchedFile) -> os.stat_result | None:
        """The status of a recorded file, if it is still there, beneath the directory and behind no link."""
        if not self._contains(PurePath(file.path)):
            return None
        try:
            found = (self.path / file.path).lstat()
        except (OSError, ValueError):
            return None
        return None if stat.S_ISDIR(found.st_mode) else found

    def _contains(self, below: PurePath) -> bool:
        if not below.parts or below.anchor or ".." in below.parts:
            return False
        return not any(os.path.islink(self.path / parent) for parent in below.parents[:-1])

    def _warn_of_strays(
        self, others: list[FetchedJob], job: FetchedJob, selection: Selection, *, has_deleted: bool
    ) -> list[str]:
        """Warns of the files that could pass for results of this fetch: those of other jobs, calls and runs."""

        def warning(files: list[FetchedFile], origin: str) -> str:
            return f"`{self.path}` also holds {counted(len(files), 'file')} of {origin}: {_places(files)}"

        warnings = [warning(other.files(), _title(other)) for other in others[:NAMED]]
        if len(others) > NAMED:
            warnings.append(f"and files of {counted(len(others) - NAMED, 'other job')}")

        if files := files_of(_other_calls(job, selection)):
            warnings.append(warning(files, f"other calls of {_title(job)}"))

        own_tasks = (task for task in job.tasks if selection.call_index in (None, task.index))
        if files := files_of(task for task in own_tasks if _is_stray(task, selection)):
            if selection.revision is None:
                warnings.append(warning(files, f"job {job.job_id} that a retry has superseded"))
            else:
                warnings.append(warning(files, f"another revision of job {job.job_id}"))

        if warnings and has_deleted:
            warnings.append("these files were kept because they have changed since their fetch, or can't be deleted")
        elif warnings and not self.replaces:
            warnings.append("add `replace=True` to delete what earlier fetches wrote, unless you have changed it")
        return warnings


def _try_to_lock(descriptor: int) -> None:
    for _ in range(LOCK_TRIES):
        try:
            return fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            time.sleep(LOCK_PAUSE_SECONDS)


def _update_statuses(job: FetchedJob, selection: Selection, fetched: Fetched) -> None:
    """Brings the attempts of earlier fetches up to date, also those of tasks that this fetch didn't ask for."""
    for task in job.tasks:
        if task.status != record.CURRENT:
            continue

        result = fetched.results.get(task.index)
        if _is_left_over(task, selection, fetched):
            task.supersede()
        elif result is not None and result.is_of(task):
            task.out_of_date = result.is_out_of_date
        # A task is absent if another fetch has added it meanwhile, or this one has failed early.
        elif task.index in fetched.results:
            task.supersede()


def _is_left_over(task: FetchedAttempt, selection: Selection, fetched: Fetched) -> bool:
    """Whether this fetch would have listed an earlier one's files if they were still their task's result. The attempt's
    number can't tell, because after a restore another attempt may get it."""
    lists_result = selection.includes(task.index) and not selection.failed and selection.revision is None
    lists_attempt = (task.index, task.attempt) in fetched.attempts

    # The files that were listed and written are no longer in the earlier entry.
    was_listed = all(file.path in fetched.unwritten.get(task.index, ()) for file in task.files)
    return fetched.is_finished and (lists_result or lists_attempt) and not was_listed


def _other_calls(job: FetchedJob, selection: Selection) -> list[FetchedAttempt]:
    """In the fetch of one call, the attempts of the job's other calls."""
    return [task for task in job.tasks if selection.call_index not in (None, task.index)]


def _is_stray(task: FetchedAttempt, selection: Selection) -> bool:
    """Whether the files of an earlier fetch of the same job don't belong with those that were asked for now."""
    # Their directories name their attempts.
    if task.status == record.FAILED:
        return False
    if selection.revision is not None:
        return task.revision != selection.revision
    return task.status == record.SUPERSEDED


def _add_files(job: FetchedJob, fetched: Fetched) -> None:
    """Adds the files that were written to a job's entry, in an order that doesn't depend on how they were fetched."""
    merged: dict[tuple[int, ...], FetchedAttempt] = {}
    for task in [*fetched.attempts.values(), *job.tasks]:
        revision = -1 if task.revision is None else task.revision
        # Of equal attempts, this fetch's comes first and stays.
        first = merged.setdefault((task.index, task.attempt, record.STATUSES.index(task.status), revision), task)
        by_path = {file.path: file for file in [*task.files, *first.files]}
        first.files = [by_path[path] for path in sorted(by_path)]

    job.tasks = [merged[key] for key in sorted(merged)]
    job.table = fetched.table or job.table


def _title(job: FetchedJob) -> str:
    return f"job {job.job_id} ({job.name})"


def _places(files: list[FetchedFile]) -> str:
    """The first entries of the directory that hold these files, such as `2/, 3/, tasks.csv`."""
    places = list(dict.fromkeys("".join(file.path.partition("/")[:2]) for file in files))
    return ", ".join(places if len(places) <= NAMED else [*places[:NAMED], "..."])
