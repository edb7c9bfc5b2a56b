"""Warns if a file that a submit doesn't read has changed before its upload."""

from __future__ import annotations

import itertools
import os
import stat
import time
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from ..._base import system
from ..._base._warnings import log
from ..._calls.local_files import Root
from ..._following._provenance import named_files
from ..._ship import mapped
from ..._ship.ignore import Rules
from ..._ship.listing import Entry
from ..._syntax.paths import LEFTOVERS

#: The most warnings of one executor, since a project may get new files all the time.
MAX_WARNINGS = 10
#: Submits share a mark for at most this long.
MARK_NS = 100_000_000
#: A mark has the names at the top of a project if there are at most this many.
MAX_NAMES = 1_000

#: The advice for the files of all calls, and for those of one.
COMMON_HINT = "wait for the call before you change its files, or use `map`, which uploads them before it returns"
OWN_HINT = "give each call a file of its own, and leave that as it is"


@dataclass(frozen=True, eq=False)
class Mark:
    """The moment from which a change counts for a call."""

    time_ns: int
    #: The inodes of the files that can change without a trace.
    mapped: frozenset[int]
    #: The shipped directory and its entries. A directory's time doesn't tell a deleted file from a new, ignored one.
    project: Root | None
    names: frozenset[str] | None

    def wait(self) -> None:
        """Waits until a file that is written gets a later time, which takes a few milliseconds at most."""
        while 0 <= self.time_ns - system.file_clock_ns() < MARK_NS:
            time.sleep(0.0005)


#: A root, and the mark of a call that gets it.
Watched = tuple[Root, Mark]


class Changes:
    """Compares the files' times of change with those of the submits. Only `mark` is for several threads."""

    def __init__(self) -> None:
        self._mark: Mark | None = None
        self._told: set[Path] = set()
        self._warning_count = 0

    def mark(self, roots: Iterable[Root], project: Root | None = None) -> Mark:
        """The mark of a call with these roots. Its submit must then call `wait`.

        Until a listing begins, a later call can take the mark of an earlier one, for which a change counts anyway.
        A run of submits thus waits for the files' clock only once.
        """
        now_ns = time.time_ns()
        mark = self._mark
        if mark is not None and 0 <= now_ns - mark.time_ns < MARK_NS and mark.project == project:
            if not any(mark.time_ns < root.changed_ns <= now_ns for root in roots):
                return mark

        mark = self._mark = Mark(now_ns, mapped.inodes(), project, _names_in(project.path) if project else None)
        return mark

    def begin_listing(self) -> None:
        """Notes that later changes no longer reach all calls that have the present mark."""
        self._mark = None

    def warn(self, entries: Sequence[Entry], watched: Collection[Watched], hint: str) -> None:
        """Names those of the uploaded files that may differ from what a submit found, each once."""
        self._tell(changed(entries, watched), "changed after a submit, whose call may get the new version", hint)

        if paths := mapped_files(entries, watched):
            problem = "is mapped for writing, so a call may get what you write after its submit, without a warning"
            self._tell(paths, problem, f"map it for reading, or {hint}")

    def _tell(self, paths: Iterable[Path], problem: str, hint: str) -> None:
        new = [path for path in paths if path not in self._told]
        if not new or self._warning_count == MAX_WARNINGS:
            return

        self._told.update(new)
        self._warning_count += 1
        last = "; no further changes are reported" if self._warning_count == MAX_WARNINGS else ""
        log(f"{named_files(list(map(str, new)))} {problem}; {hint}{last}")


def changed(entries: Sequence[Entry], watched: Collection[Watched]) -> list[Path]:
    """The files that were written or deleted after their marks, the replaced roots, and the changed directories."""
    if not watched:
        return []

    marks: dict[Path, list[Mark]] = {}
    for root, mark in watched:
        marks.setdefault(Path(root.path), []).append(mark)
    all_marks = list({mark for _, mark in watched})
    first_ns = min(mark.time_ns for mark in all_marks)

    files = []
    directories = []
    for entry in entries:
        if not _has_changed(entry, first_ns):
            continue
        # A list of requirements may include files outside of any root.
        own = [mark for path in (entry.path, *entry.path.parents) for mark in marks.get(path, ())] or all_marks
        if not _has_changed(entry, min(mark.time_ns for mark in own)):
            continue
        if not stat.S_ISDIR(entry.mode):
            files.append(entry.path)
        elif not _has_lost_nothing(entry.path, own, entries):
            directories.append(entry.path)

    replaced = sorted(Path(root.path) for root in {root for root, _ in watched} if root.is_replaced())
    return list(dict.fromkeys([*files, *replaced, *directories]))


def mapped_files(entries: Sequence[Entry], watched: Collection[Watched]) -> list[Path]:
    """The files that may have changed without a trace, because a submit found them mapped for writing."""
    inodes = frozenset[int]().union(*(mark.mapped for _, mark in watched))
    files = (entry for entry in entries if entry.version[0] in inodes and stat.S_ISREG(entry.mode))
    return list(dict.fromkeys(entry.path for entry in files))


def _has_changed(entry: Entry, mark_ns: int) -> bool:
    try:
        found = entry.path.lstat()
        changed_ns = system.changed_ns(found)
        if stat.S_ISLNK(found.st_mode) and not stat.S_ISLNK(entry.mode):
            found = entry.path.stat()
            changed_ns = max(changed_ns, system.changed_ns(found))
    except OSError:
        return True

    if stat.S_ISREG(entry.mode) and found.st_ino != entry.version[0]:
        return True
    # A later time than the present one comes from another machine's clock.
    return mark_ns < changed_ns <= time.time_ns()


def _has_lost_nothing(directory: Path, marks: Sequence[Mark], entries: Sequence[Entry]) -> bool:
    """Whether a changed directory is known to be complete. A new entry is named by itself, unless it isn't shipped."""
    present = _names_in(str(directory)) or frozenset()
    listings = [mark.names if mark.project and Path(mark.project.path) == directory else None for mark in marks]
    if not all(names is not None and names <= present for names in listings):
        return False

    # A file may have been missing only while the directory was listed.
    earlier = {name.partition("/")[0] for names in listings for name in names or ()}
    unlisted = earlier - {entry.name for entry in entries if entry.path.parent == directory} - set(LEFTOVERS)
    first_ns = min(mark.time_ns for mark in marks)
    try:
        written = [name for name in unlisted if system.changed_ns((directory / name).lstat()) > first_ns]
        rules = Rules.above(directory, []).inside(directory) if written else None
        return not (rules and any(rules.ships(directory / name, []) for name in written))
    except OSError:
        return False


def _names_in(directory: str) -> frozenset[str] | None:
    try:
        with os.scandir(directory) as children:
            names = frozenset(map(_name_of, itertools.islice(children, MAX_NAMES + 1)))
    except OSError:
        return None
    return names if len(names) <= MAX_NAMES else None


def _name_of(child: os.DirEntry[str]) -> str:
    """On Windows, a file that is moved into another's place keeps its times."""
    return f"{child.name}/{child.inode()}" if system.IS_WINDOWS else child.name
