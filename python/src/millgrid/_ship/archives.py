"""Adds local directories and large files to jobs, as archives that are stored once."""

from __future__ import annotations

import contextlib
import copy
import hashlib
import itertools
import stat
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from .._base._notice import logger
from .._base._warnings import Kind
from .._base._wire import TASK_INPUTS_RULES, jobs
from .._connection._grid import Grid
from .._errors import MillgridError
from .._following._provenance import named_files
from .._syntax._grammar import refuse
from .._transfer import threads
from . import credentials, deferred, line_ends, listing, mapped, packs, sent, tar, upload
from ._files import SmallFile, Store
from .commit import Commit
from .listing import Entry
from .pieces import composition

#: The limits of `proto/src/limits.rs`: bytes and entries of one archive, and archives of one job.
MAX_BYTES, MAX_ENTRIES, MAX_ARCHIVES = 64 << 30, 200_000, 64
#: Above this size, a note names a project's largest files.
LARGE_BYTES = 100_000_000
#: The number of listings whose hashes are remembered.
_KNOWN = 256
#: A smaller archive is hashed for each job. That is quick, and right even if a write has left the files' times alone.
MIN_KNOWN_BYTES = 16 << 20
#: A file that is written twice within this time may keep its version. The second is for times in whole seconds.
_TICK_NS, _COARSE_TICK_NS = 20_000_000, 2_000_000_000


@dataclass
class Record:
    """The local files that were read for a job."""

    entries: list[Entry] = field(default_factory=list)
    #: By each archive's hash, a function that uploads it unless the grid has it.
    uploads: dict[bytes, Callable[[], None]] = field(default_factory=dict)
    #: The user's own path for each that was resolved earlier. A retry compares what that leads to by then.
    given: dict[Path, Path] = field(default_factory=dict)


class Archives:
    """One client's archives. A large one is read again only after it has changed. Safe to use from any thread."""

    def __init__(self, grid: Grid, *, dry_run: bool = False) -> None:
        self._grid = grid
        self._dry_run = dry_run
        self._known: dict[bytes, tuple[bytes, int]] = {}
        self._searched: set[bytes] = set()
        self._noted: set[str] = set()
        self._record: Record | None = None

    def recording(self, record: Record) -> Archives:
        """The same archives, which also note in a record what they read."""
        recording = copy.copy(self)
        recording._record = record
        return recording

    def note_read(self, paths: Iterable[Path]) -> None:
        """Adds files or directories to the record that were read for the job in another way."""
        if self._record is None:
            return
        for path in paths:
            with contextlib.suppress(OSError):
                self._record.entries.append(Entry.of(path, "", path.stat()))

    def note_scripts(self, spec: jobs.JobSpec, files: Mapping[str, Path]) -> None:
        """Warns of scripts with Windows line ends among local files, given by their paths in the task's directory."""
        if text := line_ends.warning(spec, list(files.items())):
            self._note(text)

    def follows(self, rules: int) -> bool:
        """Whether the grid follows at least this version of the rules."""
        return self._grid.follows(rules)

    def add_project(self, spec: jobs.JobSpec, directory: Path) -> None:
        """Ships a directory as the one that tasks start in.

        Raises:
            InvalidArgument: It can't be read, or exceeds a limit.
        """
        if not directory.is_dir():
            hint = f"give your project's directory; to send a single module, write `ship=[{str(directory)!r}]`"
            raise refuse("ship", f"`{directory}` is not a directory", hint)
        entries = self._add_tree(spec, ".", directory, "ship")

        sent.remember(sent.archive_key(spec.archives[-1]), [self._given(directory)], entries)
        if commit := Commit.of(directory.resolve(), entries):
            spec.archives[-1].git_commit = commit.hash
            spec.archives[-1].git_dirty = commit.is_dirty

    def add_source_tree(self, spec: jobs.JobSpec, path: str, directory: Path) -> None:
        """Adds a package's directory for the build of an `Env`, without the files that `ship` would leave out."""
        self._add_tree(spec, path, directory, "env")

    def _add_tree(self, spec: jobs.JobSpec, path: str, directory: Path, option: str) -> list[Entry]:
        secrets: list[Path] = []
        notes: list[str] = []
        with _reading(option, directory):
            hint = "list what tasks don't need in `.millgridignore`"
            entries = _within_limits(listing.project(directory.resolve(), secrets, notes), option, directory, hint)
            self._note_listed(directory, entries)
            for note in notes:
                self._note(note)
            if secrets:
                names = ", ".join(f"`{one.relative_to(directory.resolve()).as_posix()}`" for one in secrets[:5])
                more = f" and {len(secrets) - 5} more" if len(secrets) > 5 else ""
                problem = f"left out {names}{more}, which may hold secrets"
                self._note(Kind.SECRETS_LEFT_OUT.tag(f"{problem}; `!NAME` in `.millgridignore` ships a file"))
            self._note_content(directory, entries)
            if (size := sum(entry.size for entry in entries)) > LARGE_BYTES:
                self._note(f"`{directory}` has {_size(size)}; its largest files are {_largest(entries)}; {hint}")
            source = partial(tar.of_entries, entries)
            archive = self._add(spec, path, jobs.ARCHIVE_FORMAT_TAR, source, entries, f"`{directory}`")
        self._store_local(archive, option, directory)
        return entries

    def add_input(
        self, spec: jobs.JobSpec, path: str, source: Path, *, keep_links: bool, field: str = "inputs"
    ) -> None:
        """Puts a local directory, with everything in it, or a regular file at a path in the task's directory.

        Raises:
            InvalidArgument: It can't be read, or exceeds a limit.
        """
        with _reading(field, source):
            entries = self._list_input(source, keep_links=keep_links)
            content = _content(entries)
            archive = self._add(spec, path, content.format, content.pieces, entries, f"`{source}`")
        self._store_local(archive, field, source)
        sent.remember(sent.archive_key(spec.archives[-1]), [self._given(source)], entries, keep_links=keep_links)

    def add_task_files(
        self,
        spec: jobs.JobSpec,
        files: Mapping[str, Path | SmallFile],
        store: Store,
        *,
        keep_links: bool,
        others: Mapping[str, jobs.TaskFile] | None = None,
    ) -> None:
        """Uploads local files and directories, by the sources that name them, of which each task gets only its own.
        `others` are the files in the packs that the job has already.

        Raises:
            InvalidArgument: One can't be read, or they exceed a limit.
        """
        self._grid.require_rules("task_files", TASK_INPUTS_RULES)
        label = "the tasks' local files"

        with _reading("inputs", f"{next(iter(files))}, ..."):
            contents = {name: self._content_of(local, keep_links=keep_links) for name, local in files.items()}
            self.note_scripts(spec, {name: one if isinstance(one, Path) else one.source for name, one in files.items()})
            filled, places = packs.divide(contents, MAX_BYTES, MAX_ARCHIVES - len(spec.task_files.packs))
            for place in places.values():
                place.pack += len(spec.task_files.packs)
            places.update(others or {})
            if len(spec.task_files.packs) + len(filled) > MAX_ARCHIVES:
                raise refuse("inputs", f"{label} don't fit into {MAX_ARCHIVES} archives", "copy them to S3")

            def store_pack(pack: packs.Pack) -> None:
                self._store(pack.pieces, pack.digest(), pack.size, label)

            # Two packs may have the same content.
            distinct = {pack.digest(): pack for pack in filled}
            threads.each(store_pack, distinct.values(), upload.ARCHIVES_AT_ONCE)
            for pack in filled:
                spec.task_files.packs.add(hash=pack.digest(), size=pack.size)
        spec.task_files.index.CopyFrom(packs.write_index(places, store))
        paths = (local.source if isinstance(local, SmallFile) else self._given(local) for local in files.values())
        sent.remember(sent.task_files_key(spec), paths, keep_links=keep_links)

    def add_bytes(self, spec: jobs.JobSpec, path: str, content: bytes) -> None:
        """Puts a file with this content in the task's directory."""
        archive = self._add(spec, path, jobs.ARCHIVE_FORMAT_FILE, lambda: iter([content]), None, f"`{path}`")
        store = partial(composition.store_whole, self._grid, archive, dry_run=self._dry_run)
        if self._record is not None:
            self._record.uploads[archive.digest] = store
        store()

    def add_unzipped(self, spec: jobs.JobSpec, path: str, packed: bytes) -> None:
        """Puts a directory with the files of a zip in the task's directory."""
        archive = self._add(spec, path, jobs.ARCHIVE_FORMAT_TAR, partial(tar.of_zip, packed), None, "your modules")
        composition.store(self._grid, archive, Path(path), dry_run=self._dry_run)

    def renew(self, spec: jobs.JobSpec) -> None:
        """Lets a spec that was made earlier be submitted again, as far as the grid still has its archives."""
        for archive in spec.archives:
            composition.renew(self._grid, archive)
        for pack in spec.task_files.packs:
            upload.renew(self._grid, pack.hash, pack.size)

    def _add(
        self,
        spec: jobs.JobSpec,
        path: str,
        kind: jobs.ArchiveFormat,
        source: upload.Source,
        entries: list[Entry] | None,
        label: str,
    ) -> upload.Upload:
        """Names an archive in the spec, and returns it for the caller to store."""
        if len(spec.archives) == MAX_ARCHIVES:
            problem = f"a job takes at most {MAX_ARCHIVES} local directories and files over 1 MiB"
            raise refuse("inputs", problem, "pass the directory that contains them")
        # An older grid would deny the upload as an unknown call, which says nothing about the way out.
        self._grid.check_rules(jobs.SubmitJobRequest(spec=jobs.JobSpec(archives=[jobs.Archive()])))
        digest, size = upload.measure(source) if entries is None else self._measure(source, entries)
        self._note_line_ends(spec, path, entries or [])
        spec.archives.add(hash=digest, size=size, path=path, format=kind)
        return upload.Upload(source, digest, size, label)

    def _store_local(self, archive: upload.Upload, field: str, local: Path) -> None:
        def store() -> None:
            with _reading(field, local):
                composition.store(self._grid, archive, local.resolve(), dry_run=self._dry_run)

        if self._record is not None:
            self._record.uploads[archive.digest] = store
        deferred.add(archive.digest, store)

    def _store(self, source: upload.Source, digest: bytes, size: int, label: str) -> None:
        composition.store_whole(self._grid, upload.Upload(source, digest, size, label), dry_run=self._dry_run)

    def _measure(self, source: upload.Source, entries: list[Entry]) -> tuple[bytes, int]:
        if sum(entry.size for entry in entries) < MIN_KNOWN_BYTES:
            return upload.measure(source)

        key = _key_of(entries)
        if not mapped.inodes().isdisjoint(entry.version[0] for entry in entries):
            self._known.pop(key, None)
            return upload.measure(source)
        if measured := self._known.get(key):
            return measured

        is_settled = all(map(_is_settled, entries))
        measured = upload.measure(source)
        if len(self._known) >= _KNOWN:
            self._known.clear()
        if is_settled:
            self._known[key] = measured
        return measured

    def _given(self, path: Path) -> Path:
        return self._record.given.get(path, path) if self._record is not None else path

    def _content_of(self, local: Path | SmallFile, *, keep_links: bool) -> packs.Content:
        if isinstance(local, Path):
            return _content(self._list_input(local, keep_links=keep_links))

        kind = jobs.ARCHIVE_FORMAT_EXECUTABLE if local.is_executable else jobs.ARCHIVE_FORMAT_FILE
        return packs.Content(kind, local.pieces, local.size)

    def _note_listed(self, source: Path, entries: list[Entry]) -> None:
        if self._record is not None:
            self.note_read([source.resolve()])
            self._record.entries += entries

    def _list_input(self, source: Path, *, keep_links: bool) -> list[Entry]:
        entries = _entries_of_input(source, keep_links=keep_links)
        self._note_listed(source, entries)
        if not source.is_dir():
            return entries

        self._note_content(source, entries, keep_links=keep_links)
        # An executor sends the same directory with many jobs, and its files are read only once.
        if (key := _key_of(entries)) not in self._searched:
            self._note_credentials(source, entries)
            if len(self._searched) >= _KNOWN:
                self._searched.clear()
            self._searched.add(key)
        return entries

    def _note_content(self, directory: Path, entries: list[Entry], *, keep_links: bool = False) -> None:
        """Warns if tasks won't find in a directory what its owner sees there."""
        if not entries:
            self._note(Kind.EMPTY_DIRECTORY.tag(f"`{directory}` has no files to send"))

        subject = f"links that lead out of `{directory}`"
        links = [one for one in entries if stat.S_ISLNK(one.mode) and listing.leads_outside(one)]
        if outward := [one.name for one in links if not (keep_links and one.target().startswith("/"))]:
            problem = f"{subject} are sent without their targets: {named_files(outward)}"
            self._note(Kind.OUTWARD_LINKS.tag(f"{problem}; if tasks need one, name its target in `inputs`"))
        if followed := [one.name for one in entries if _is_followed_link(one)]:
            effect = "what tasks write there never reaches the originals"
            problem = f"{subject} are replaced by copies of their targets, so {effect}: {named_files(followed)}"
            self._note(Kind.FOLLOWED_LINKS.tag(f"{problem}; if the workers share those paths, pass `keep_links=True`"))

    def _note_line_ends(self, spec: jobs.JobSpec, path: str, entries: list[Entry]) -> None:
        key = hashlib.sha256(ascii([list(spec.command), spec.script, path, entries]).encode()).digest()
        if key in self._searched:
            return

        files = [one for one in entries if stat.S_ISREG(one.mode)]
        self.note_scripts(spec, {f"{path}/{one.name}".removeprefix("./").rstrip("/"): one.path for one in files})
        if len(self._searched) >= _KNOWN:
            self._searched.clear()
        self._searched.add(key)

    def _note_credentials(self, directory: Path, entries: list[Entry]) -> None:
        """Warns of the files of an input that may hold credentials."""
        has_links = any(map(_is_followed_link, entries))
        suspects = [one.name for one in entries if _may_hold_credentials(one, has_links=has_links)]
        if not suspects:
            return

        problem = f"files in `{directory}` that may hold credentials are sent: {named_files(suspects)}"
        if has_links:
            advice = "or pass `keep_links=True` to leave out the targets of links"
        else:
            advice = "and pass credentials as `secrets`"
        self._note(Kind.CREDENTIALS_SENT.tag(f"{problem}; send only what tasks need, {advice}"))

    def _note(self, text: str) -> None:
        if text not in self._noted:
            self._noted.add(text)
            logger.warning("millgrid: %s", text)


def _key_of(entries: list[Entry]) -> bytes:
    return hashlib.sha256(ascii(entries).encode()).digest()


def _is_settled(entry: Entry) -> bool:
    """Whether the next change of a file will give it another version."""
    changed_ns = entry.version[2]
    tick_ns = _TICK_NS if changed_ns % 10**9 else _COARSE_TICK_NS
    return abs(time.time_ns() - changed_ns) > tick_ns


def _is_followed_link(entry: Entry) -> bool:
    return not stat.S_ISLNK(entry.mode) and entry.path.is_symlink()


def _may_hold_credentials(entry: Entry, *, has_links: bool) -> bool:
    """Judges an entry of an input by its own path and by its real one, since a link may have any name."""
    if not stat.S_ISREG(entry.mode) or entry.size > credentials.MAX_INPUT_BYTES:
        return False
    paths = {entry.path, entry.path.resolve()} if has_links else {entry.path}
    return any(credentials.is_usual_place(path) or credentials.is_secret(path) for path in paths)


def _entries_of_input(source: Path, *, keep_links: bool) -> list[Entry]:
    """All entries below a directory, or one without a name for a regular file."""
    resolved = source.resolve()
    if source.is_dir():
        found: Iterable[Entry] = listing.everything(resolved, keep_links=keep_links)
    else:
        found = [Entry.of(resolved, "", source.stat())]
    return _within_limits(found, "inputs", source, "copy it to S3, and stage it from there")


def _content(entries: list[Entry]) -> packs.Content:
    if not entries or entries[0].name:
        return packs.Content(jobs.ARCHIVE_FORMAT_TAR, partial(tar.of_entries, entries), tar.size_of(entries))

    kind = jobs.ARCHIVE_FORMAT_EXECUTABLE if entries[0].mode & stat.S_IXUSR else jobs.ARCHIVE_FORMAT_FILE
    return packs.Content(kind, partial(tar.content, entries[0]), entries[0].size)


@contextlib.contextmanager
def _reading(field: str, path: Path | str) -> Iterator[None]:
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
