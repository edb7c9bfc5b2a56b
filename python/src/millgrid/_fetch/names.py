"""Gives each download a path of its own that the disk accepts (`docs/design/fetching.md`).

A worker's *original* path becomes a *place*, part by part. The rules are those of `cli/base/src/local/names.rs`, and
both are tested with one table.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from .._base._warnings import Kind
from .._syntax import paths
from .._text import counted
from .disk import Disk
from .record import FetchedAttempt, FetchedFile

#: The most changed names that the warning lists.
NAMED = 5


class Names:
    """The names that are in use below one directory."""

    def __init__(self, disk: Disk) -> None:
        self.disk = disk
        #: The place of each file and directory, by its original path.
        self._places: dict[str, str] = {}
        #: The original path of each, by the disk's key for its place.
        self._originals: dict[str, str] = {}

    def remember(self, original: str, place: str) -> None:
        """Keeps the place that an earlier download gave to a path, as far as this disk accepts it and it is free."""
        if len(_parts(original)) == len(_parts(place)):
            self._claim(zip(_parts(original), _parts(place), strict=True))

    def place(self, original: str) -> str:
        """The place for a relative path. It is the same in every call."""
        return self._claim((name, name) for name in _parts(original))

    def original(self, place: str) -> str | None:
        """The original path of a place, if it is another."""
        original = self._originals.get(self.disk.key(place))
        return None if original == place else original

    def _claim(self, path: Iterable[tuple[str, str]]) -> str:
        """Returns the place for the parts of a path, each of which comes with the name that it prefers."""
        original = place = ""
        for name, preferred in path:
            original = _joined(original, name)
            if original not in self._places:
                self._places[original] = self._free_place(place, name, preferred)
                self._originals[self.disk.key(self._places[original])] = original
            place = self._places[original]
        return place

    def _free_place(self, directory: str, name: str, preferred: str) -> str:
        substitutes = (self.disk.substitute(name, number) for number in itertools.count())
        accepted = filter(self.disk.accepts, itertools.chain([preferred], substitutes))
        places = (_joined(directory, one) for one in accepted)
        return next(place for place in places if self.disk.key(place) not in self._originals)


class Renames:
    """Gives files and directories their own names back, once those that had taken these names are gone.

    The rules are those of `cli/src/commands/job/fetch/directory/freed_names.rs`.
    """

    def __init__(self, root: Path, disk: Disk, files: Iterable[FetchedFile]) -> None:
        """Finds the changed names among `files` that no entry of their directories is in the way of."""
        self._root = root

        changed = {
            place: name
            for file in files
            if file.original_path is not None
            for place, part, name in zip(_places(file.path), _parts(file.path), _parts(file.original), strict=False)
            if disk.was_taken(name, part)
        }

        @functools.cache
        def keys_in(directory: Path) -> set[str]:
            """Asking the disk for a name would miss the entries that only the next fetch takes for it."""
            return set(map(disk.key, os.listdir(directory)))

        #: The new last part of each place that is renamed.
        self._names: dict[str, str] = {}
        for place, name in sorted(changed.items()):
            with contextlib.suppress(OSError):
                keys = keys_in((root / place).parent)
                if paths.is_below(root, place) and disk.key(name) not in keys:
                    keys.add(disk.key(name))
                    self._names[place] = name

    def __bool__(self) -> bool:
        return bool(self._names)

    def carry_out(self) -> None:
        """Renames on the disk, and drops what can't be renamed. A directory's entries go before it."""
        for place, name in reversed(list(self._names.items())):
            try:
                os.rename(self._root / place, (self._root / place).with_name(name))
            except OSError:
                del self._names[place]

    def apply(self, path: str) -> str:
        """A path after the renames."""
        return "/".join(self._names.get(place, place.rpartition("/")[2]) for place in _places(path))

    def apply_to(self, task: FetchedAttempt) -> FetchedAttempt:
        """A copy of an entry with the paths after the renames."""
        return task.with_files(sorted(map(self._moved, task.files), key=lambda file: file.path))

    def _moved(self, file: FetchedFile) -> FetchedFile:
        path = self.apply(file.path)
        return replace(file, path=path, original_path=None if path == file.original else file.original)


def warn_of_changed(files: Iterable[FetchedFile]) -> None:
    """Names the files that have another name than on the worker."""
    changed = sorted((file.original_path, file.path) for file in files if file.original_path is not None)
    if not changed:
        return

    pairs = ", ".join(f"`{original}` is `{place}`" for original, place in changed[:NAMED])
    more = f", and {len(changed) - NAMED} more" if len(changed) > NAMED else ""
    names = counted(len(changed), "name")
    Kind.CHANGED_NAMES.log(f"changed {names} that the disk refuses or can't tell from another: {pairs}{more}")


def _parts(path: str) -> list[str]:
    return [part for part in path.split("/") if part not in ("", ".")]


def _joined(directory: str, name: str) -> str:
    return f"{directory}/{name}" if directory else name


def _places(path: str) -> list[str]:
    """`a`, `a/b` and `a/b/c` for `a/b/c`."""
    return [*paths.parents(path), path]
