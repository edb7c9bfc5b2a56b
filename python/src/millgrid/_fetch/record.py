"""The hidden file in which a fetched directory records where its files came from (`docs/guide/results.md`).

The command line reads and writes the same file (`cli/src/commands/job/fetch/record.rs`). The fields of these classes
are those of its JSON, in their order.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import stat
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, is_dataclass
from pathlib import Path
from typing import Any

from .. import _rows
from .._wire import jobs

#: The record's name in a fetched directory.
NAME = ".millgrid-fetch.json"
SCHEMA = "millgrid/fetch/v1"
#: The largest record that is read: that of about three million files.
MAX_RECORD_BYTES = 1 << 30
PIECE_BYTES = 1 << 20

#: The standing of an attempt's files, in the order in which a record lists equal attempts.
STATUSES = CURRENT, SUPERSEDED, FAILED = "current", "superseded", "failed"


@dataclass
class FetchedFile:
    """A file as a fetch wrote it."""

    #: The path below the directory.
    path: str
    size: int
    blake3: str
    #: Whether the object had been overwritten on S3, so that the content isn't the attempt's.
    overwritten: bool = False

    @classmethod
    def parse(cls, found: Any) -> FetchedFile:
        """Reads an entry of a record."""
        return cls(_text(found["path"]), _number(found["size"]), _text(found["blake3"]), _flag(found["overwritten"]))

    def is_unchanged_at(self, path: Path) -> bool:
        """Whether there is a regular file at this path, with the content that the fetch wrote."""
        from blake3 import blake3  # `import millgrid` must work on a worker that lacks it.

        digest = blake3()
        try:
            found = path.lstat()
            if not stat.S_ISREG(found.st_mode) or found.st_size != self.size:
                return False
            with path.open("rb") as file:
                while piece := file.read(PIECE_BYTES):
                    digest.update(piece)
        except OSError:
            return False
        return digest.hexdigest() == self.blake3


@dataclass
class FetchedAttempt:
    """An attempt with files in the directory."""

    index: int
    attempt: int
    revision: int | None
    #: The task's row, as `_rows.parse` reads it.
    parameters: Any
    status: str
    out_of_date: bool
    #: The job whose outputs the task took instead of running.
    reused_from: int | None
    #: Whether the attempt may have continued from the checkpoint of an earlier one.
    resumed: bool
    files: list[FetchedFile] = field(default_factory=list)

    @classmethod
    def parse(cls, found: Any) -> FetchedAttempt:
        """Reads an entry of a record."""
        if found["status"] not in STATUSES:
            raise ValueError("an attempt has an unknown status")
        return cls(
            index=_number(found["index"]),
            attempt=_number(found["attempt"]),
            revision=_optional(_number, found.get("revision")),
            parameters=found.get("parameters"),
            status=found["status"],
            out_of_date=_flag(found["out_of_date"]),
            reused_from=_optional(_number, found.get("reused_from")),
            resumed=_flag(found["resumed"]),
            files=[FetchedFile.parse(file) for file in found["files"]],
        )

    def supersede(self) -> None:
        """Marks the files as no result any more, if they were one."""
        if self.status == CURRENT:
            self.status = SUPERSEDED
            self.out_of_date = False


@dataclass
class Code:
    """The project and the image of one revision. It has no variables, whose values may be secret."""

    number: int
    project_hash: str | None
    git_commit: str | None
    git_dirty: bool | None
    image: str | None

    @classmethod
    def of(cls, revision: jobs.Revision) -> Code:
        """Converts the protobuf message."""
        return cls(
            number=revision.number,
            project_hash=revision.project_hash.hex() or None,
            git_commit=revision.git_commit or None,
            git_dirty=revision.git_dirty if revision.git_commit else None,
            image=revision.image or None,
        )

    @classmethod
    def parse(cls, found: Any) -> Code:
        """Reads an entry of a record."""
        return cls(
            number=_number(found["number"]),
            project_hash=_optional(_text, found.get("project_hash")),
            git_commit=_optional(_text, found.get("git_commit")),
            git_dirty=_optional(_flag, found.get("git_dirty")),
            image=_optional(_text, found.get("image")),
        )

    def is_same(self, other: Code) -> bool:
        """Whether two entries are of one revision. The commit isn't compared: an older coordinator doesn't name it."""
        return self.number == other.number and self.project_hash == other.project_hash and self.image == other.image


@dataclass
class FetchedJob:
    """A job with files in the directory."""

    #: The cluster id of the grid that the job was last fetched from.
    grid: str | None
    job_id: int
    name: str
    create_time: str | None
    #: The command, with its placeholders.
    command: list[str]
    revisions: list[Code]
    #: The table of parameters.
    table: FetchedFile | None = None
    tasks: list[FetchedAttempt] = field(default_factory=list)

    @classmethod
    def of(cls, job: jobs.Job, cluster_id: str | None) -> FetchedJob:
        """A job without any files yet."""
        return cls(
            grid=cluster_id,
            job_id=job.id,
            name=job.name,
            create_time=_shortest(job.create_time.ToJsonString()) if job.HasField("create_time") else None,
            command=list(job.spec.command),
            revisions=[Code.of(revision) for revision in job.revisions or [_only_revision(job.spec)]],
        )

    @classmethod
    def parse(cls, found: Any) -> FetchedJob:
        """Reads an entry of a record."""
        return cls(
            job_id=_number(found["job_id"]),
            grid=_optional(_text, found.get("grid")),
            name=_text(found["name"]),
            create_time=_optional(lambda time: _shortest(_text(time)), found.get("create_time")),
            command=[_text(word) for word in found["command"]],
            revisions=[Code.parse(revision) for revision in found["revisions"]],
            table=_optional(FetchedFile.parse, found.get("table")),
            tasks=[FetchedAttempt.parse(task) for task in found["tasks"]],
        )

    def is_same_job(self, other: FetchedJob) -> bool:
        """Whether two entries are of one job. Another grid may have the same number, and a restore changes `grid`."""
        return self.job_id == other.job_id and self.create_time == other.create_time

    def take_files_of(self, earlier: FetchedJob) -> None:
        """Takes over the files of an earlier entry of this job.

        A restore of the grid may have lost a revision, and a retry may have given its number to other code. Files of
        such a revision mustn't pass for that code's.
        """
        lost_numbers = {code.number for code in earlier.revisions if not any(map(code.is_same, self.revisions))}

        self.table = earlier.table
        self.tasks = earlier.tasks
        for task in self.tasks:
            if task.revision in lost_numbers:
                task.revision = None
                task.supersede()

    def files(self) -> list[FetchedFile]:
        """All files of the job."""
        return files_of(self.tasks) + ([self.table] if self.table else [])

    def retain_files(self, keep: Callable[[FetchedFile], bool]) -> None:
        """Forgets the files that `keep` rejects, and the attempts that then have none."""
        if self.table and not keep(self.table):
            self.table = None
        for task in self.tasks:
            task.files = list(filter(keep, task.files))
        self.tasks = [task for task in self.tasks if task.files]


@dataclass
class Record:
    """All files that fetches have written into one directory, and that are still there."""

    schema: str = SCHEMA
    jobs: list[FetchedJob] = field(default_factory=list)

    @classmethod
    def read(cls, directory: Path) -> Record | None:
        """Reads a directory's record; `None` if it has none.

        Raises:
            OSError, ValueError: The record is unreadable or damaged.
        """
        path = directory / NAME
        if not os.path.lexists(path):
            return None

        facts = path.lstat()
        if not stat.S_ISREG(facts.st_mode):
            raise ValueError("it isn't a regular file")
        if facts.st_size > MAX_RECORD_BYTES:
            raise ValueError(f"it is larger than {MAX_RECORD_BYTES >> 30} GiB")

        try:
            found = _rows.parse(path.read_text(encoding="utf-8"))
            if found["schema"] != SCHEMA:
                raise ValueError("it is of another release")
            return cls(jobs=[FetchedJob.parse(job) for job in found["jobs"]])
        except (KeyError, TypeError, RecursionError):
            raise ValueError("a field is missing or has the wrong type") from None

    def write(self, directory: Path) -> None:
        """Replaces a directory's record."""
        # Half of a surrogate pair, which a row may have, becomes its JSON escape again.
        write_file(directory, NAME, [_pretty(self, "").encode("utf-8", "backslashreplace"), b"\n"])


def files_of(attempts: Iterable[FetchedAttempt]) -> list[FetchedFile]:
    """The files of some attempts."""
    return [file for attempt in attempts for file in attempt.files]


def write_file(directory: Path, name: str, pieces: Iterable[bytes], *, executable: bool = False) -> FetchedFile:
    """Writes a file below a directory, which appears only once it is complete. Returns its entry for the record."""
    from blake3 import blake3

    digest = blake3()
    with _replacing(directory / name) as partial, partial.open("xb") as file:
        for piece in pieces:
            digest.update(piece)
            file.write(piece)
        size = file.tell()

        if executable:
            mode = partial.stat().st_mode
            partial.chmod(mode | (mode & 0o444) >> 2)
    return FetchedFile(name, size, digest.hexdigest())


@contextlib.contextmanager
def _replacing(path: Path) -> Iterator[Path]:
    """A temporary path, whose file replaces `path` at the end."""
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_name(f".millgrid-{secrets.token_hex(8)}")
    try:
        yield partial
        partial.replace(path)
    finally:
        partial.unlink(missing_ok=True)


def _only_revision(spec: jobs.JobSpec) -> jobs.Revision:
    """The code of a job that no retry has changed."""
    project = next((archive for archive in spec.archives if archive.path == "."), jobs.Archive())
    return jobs.Revision(
        project_hash=project.hash,
        git_commit=project.git_commit,
        git_dirty=project.git_dirty,
        image=spec.image.reference,
    )


def _shortest(time: str) -> str:
    """An RFC 3339 time in UTC without trailing zeros in its fraction, so that equal times have equal texts."""
    if "." not in time or not time.endswith("Z"):
        return time
    return time.removesuffix("Z").rstrip("0").rstrip(".") + "Z"


def _pretty(value: Any, indent: str) -> str:
    """JSON as the command line formats it: a line for each field and item, but a row on one line."""
    inner = indent + "  "
    if is_dataclass(value):
        members = (
            f'{inner}"{name}": {_rows.compact(member) if name == "parameters" else _pretty(member, inner)}'
            for name, member in vars(value).items()
        )
        return "{\n" + ",\n".join(members) + f"\n{indent}}}"
    if isinstance(value, list) and value:
        return "[\n" + ",\n".join(inner + _pretty(item, inner) for item in value) + f"\n{indent}]"
    return _rows.compact(value)


def _optional(parse: Callable[[Any], Any], value: object) -> Any:
    return None if value is None else parse(value)


def _number(value: object) -> int:
    if not isinstance(value, _rows.Number) or not value.isdigit():
        raise TypeError
    return int(value)


def _text(value: object) -> str:
    if type(value) is not str:
        raise TypeError
    return value


def _flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise TypeError
    return value
