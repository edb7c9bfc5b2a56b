"""Adds local directories and large files to jobs, as archives that are stored once."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import stat
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path

from .._errors import MillgridError
from .._grammar import refuse
from .._grid import Grid
from .._notice import logger
from .._wire import UPLOAD_ARCHIVE, jobs
from . import listing, tar, upload
from .listing import Entry

#: The limits of `proto/src/limits.rs`: bytes and entries of one archive, and archives of one job.
MAX_BYTES, MAX_ENTRIES, MAX_ARCHIVES = 64 << 30, 200_000, 64
#: Above this size, a note names a project's largest files.
LARGE_BYTES = 100_000_000
#: The number of listings whose hashes are remembered.
_KNOWN = 256


class Archives:
    """One client's archives. A directory is read again only after it has changed. Safe to use from any thread."""

    def __init__(self, grid: Grid, *, dry_run: bool = False) -> None:
        self._grid = grid
        self._dry_run = dry_run
        self._known: dict[bytes, tuple[bytes, int]] = {}
        self._noted: set[str] = set()

    def add_project(self, spec: jobs.JobSpec, directory: Path) -> None:
        """Ships a directory as the one that tasks start in.

        Raises:
            InvalidArgument: It can't be read, or exceeds a limit.
        """
        if not directory.is_dir():
            hint = f"give your project's directory; to send a single module, write `ship=[{str(directory)!r}]`"
            raise refuse("ship", f"`{directory}` is not a directory", hint)
        secrets: list[Path] = []
        notes: list[str] = []
        with _reading("ship", directory):
            hint = "list what tasks don't need in `.millgridignore`"
            entries = _within_limits(listing.project(directory.resolve(), secrets, notes), "ship", directory, hint)
            for note in notes:
                self._note(note)
            if secrets:
                names = ", ".join(f"`{one.relative_to(directory.resolve())}`" for one in secrets[:5])
                more = f" and {len(secrets) - 5} more" if len(secrets) > 5 else ""
                self._note(f"left out {names}{more}, which may hold secrets; `!NAME` in `.millgridignore` ships a file")
            if (size := sum(entry.size for entry in entries)) > LARGE_BYTES:
                self._note(f"`{directory}` has {_size(size)}; its largest files are {_largest(entries)}; {hint}")
            self._add(spec, ".", jobs.ARCHIVE_FORMAT_TAR, partial(tar.of_entries, entries), entries, f"`{directory}`")

    def add_input(self, spec: jobs.JobSpec, path: str, source: Path) -> None:
        """Puts a local directory, with everything in it, or a regular file at a path in the task's directory.

        Raises:
            InvalidArgument: It can't be read, or exceeds a limit.
        """
        hint = "copy it to S3, and stage it from there"
        with _reading("inputs", source):
            if source.is_dir():
                entries = _within_limits(listing.everything(source.resolve()), "inputs", source, hint)
                kind, pieces = jobs.ARCHIVE_FORMAT_TAR, partial(tar.of_entries, entries)
            else:
                entries = _within_limits([Entry.of(source.resolve(), "", source.stat())], "inputs", source, hint)
                kind = jobs.ARCHIVE_FORMAT_EXECUTABLE if entries[0].mode & stat.S_IXUSR else jobs.ARCHIVE_FORMAT_FILE
                pieces = partial(tar.content, entries[0])
            self._add(spec, path, kind, pieces, entries, f"`{source}`")

    def add_bytes(self, spec: jobs.JobSpec, path: str, content: bytes) -> None:
        """Puts a file with this content in the task's directory."""
        self._add(spec, path, jobs.ARCHIVE_FORMAT_FILE, lambda: iter([content]), None, f"`{path}`")

    def add_unzipped(self, spec: jobs.JobSpec, path: str, packed: bytes) -> None:
        """Puts a directory with the files of a zip in the task's directory."""
        self._add(spec, path, jobs.ARCHIVE_FORMAT_TAR, partial(tar.of_zip, packed), None, "your modules")

    def renew(self, spec: jobs.JobSpec) -> None:
        """Lets a spec that was made earlier be submitted again, as far as the grid still has its archives."""
        for archive in spec.archives:
            self._grid.call(UPLOAD_ARCHIVE, jobs.UploadArchiveRequest(hash=archive.hash, size=archive.size))

    def _add(
        self,
        spec: jobs.JobSpec,
        path: str,
        kind: jobs.ArchiveFormat,
        source: upload.Source,
        entries: list[Entry] | None,
        label: str,
    ) -> None:
        if len(spec.archives) == MAX_ARCHIVES:
            problem = f"a job takes at most {MAX_ARCHIVES} local directories and files over 1 MiB"
            raise refuse("inputs", problem, "pass the directory that contains them")
        # An older grid would deny the upload as an unknown call, which says nothing about the way out.
        self._grid.check_rules(jobs.SubmitJobRequest(spec=jobs.JobSpec(archives=[jobs.Archive()])))
        digest, size = upload.measure(source) if entries is None else self._measure(source, entries)
        if self._dry_run:
            self._grid.call(UPLOAD_ARCHIVE, jobs.UploadArchiveRequest(hash=digest, size=size, dry_run=True))
        else:
            upload.store(self._grid, source, digest, size, label)
        spec.archives.add(hash=digest, size=size, path=path, format=kind)

    def _measure(self, source: upload.Source, entries: list[Entry]) -> tuple[bytes, int]:
        key = hashlib.sha256(ascii(entries).encode()).digest()
        measured = self._known.get(key)
        if measured is None:
            if len(self._known) >= _KNOWN:
                self._known.clear()
            measured = self._known[key] = upload.measure(source)
        return measured

    def _note(self, text: str) -> None:
        if text not in self._noted:
            self._noted.add(text)
            logger.warning("millgrid: %s", text)


@contextlib.contextmanager
def _reading(field: str, path: Path) -> Iterator[None]:
    try:
        yield
    except MillgridError:
        raise  # Some of these are `OSError`s too.
    except OSError as error:
        raise refuse(field, f"can't read `{error.filename or path}`: {error.strerror}") from error
    except tar.ChangedError:
        raise refuse(field, f"`{path}` changed during its upload", "submit again when nothing writes to it") from None


def _within_limits(found: Iterable[Entry], field: str, path: Path, hint: str) -> list[Entry]:
    entries = list(itertools.islice(found, MAX_ENTRIES + 1))
    if len(entries) > MAX_ENTRIES:
        raise refuse(field, f"`{path}` has more than {MAX_ENTRIES} files, the limit of an archive", hint)
    if (size := sum(entry.size for entry in entries)) > MAX_BYTES:
        largest = f"; its largest files are {_largest(entries)}" if len(entries) > 1 else ""
        raise refuse(field, f"`{path}` has {_size(size)}, and the limit is {MAX_BYTES >> 30} GiB{largest}", hint)
    return entries


def _largest(entries: list[Entry]) -> str:
    files = sorted((entry for entry in entries if entry.size), key=lambda entry: -entry.size)
    return ", ".join(f"`{entry.name}` ({_size(entry.size)})" for entry in files[:5])


def _size(count: int) -> str:
    shift, unit = next((one for one in ((30, "GiB"), (20, "MiB")) if count >> one[0]), (10, "KiB"))
    return f"{count / (1 << shift):.1f} {unit}"
