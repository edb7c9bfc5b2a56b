"""The names that a file system accepts and tells apart, by the rules of `cli/base/src/local/disk.rs`."""

from __future__ import annotations

import os
import tempfile
import unicodedata
from dataclasses import dataclass
from pathlib import Path

from .._base.system import IS_WINDOWS
from .._syntax import paths
from .record import new_hash

#: The limits on the length of a name that are tried, in bytes: the usual one, that of eCryptfs, and lower ones.
_NAME_LIMITS = (255, 143, 100)
#: The limit that is assumed if the disk refuses all of those.
_MIN_NAME_BYTES = 64
#: The most bytes at the end of a name that survive when it is shortened.
_MAX_ENDING_BYTES = 32


@dataclass(frozen=True, kw_only=True)
class Disk:
    """What a file system does with names."""

    #: Whether `a` and `A` are one name.
    ignores_case: bool
    #: Whether the composed and the decomposed Unicode form of a letter with an accent are one name.
    ignores_form: bool
    #: Whether it follows the rules of Windows, as exFAT and most shares do.
    has_windows_names: bool
    #: Whether it has symbolic links. On Windows, they need a privilege, and one for a directory differs from others.
    has_links: bool
    #: The longest name, in bytes of UTF-8.
    max_name_bytes: int

    @classmethod
    def probe(cls, directory: Path) -> Disk:
        """Finds out by creating files in a temporary directory inside `directory`."""
        with tempfile.TemporaryDirectory(dir=directory, ignore_cleanup_errors=True) as temporary:
            root = Path(temporary)
            (root / "a").touch()

            return cls(
                ignores_case=os.path.exists(root / "A"),
                ignores_form=_creates(root / "\u00e9") and os.path.exists(root / "e\u0301"),
                has_windows_names=IS_WINDOWS or not _creates(root / paths.WINDOWS_REFUSES),
                has_links=not IS_WINDOWS and _links(root / "link"),
                max_name_bytes=next((n for n in _NAME_LIMITS if _creates(root / ("x" * n))), _MIN_NAME_BYTES),
            )

    def key(self, name: str) -> str:
        """A text that is equal for all names or paths that the disk may take for one."""
        key = self._in_one_form(name)
        # Disks differ in their tables, and the two steps together cover them all.
        return self._in_one_form(key.lower().upper()) if self.ignores_case else key

    def accepts(self, name: str) -> bool:
        """Whether a download can have this name, which has no `/`."""
        is_refused = self.has_windows_names and paths.windows_refuses(name)
        return len(name.encode()) <= self.max_name_bytes and not is_refused

    def was_taken(self, name: str, stored: str) -> bool:
        """Whether a file is called `stored` only because another name had taken its own on a disk like this one."""
        confuses_names = self.ignores_case or self.ignores_form
        return confuses_names and self.accepts(name) and stored == self.substitute(name, 0)

    def substitute(self, name: str, number: int) -> str:
        """An accepted name to use instead, with a hash of `name` before the first dot. Each `number` gives another."""
        mark = "~" + new_hash(name.encode() + b"/" * number).hexdigest()[:8]

        text = name
        if self.has_windows_names:
            text = paths.REFUSED_CHARACTER.sub("_", text)
            if text.endswith((".", " ")):
                text = text[:-1] + "_"

        dot = text.find(".", 1)
        stem, ending = (text, "") if dot < 0 else (text[:dot], text[dot:])

        room = self.max_name_bytes - len(mark)
        if len(text.encode()) > room:
            ending = ending.encode()[-_MAX_ENDING_BYTES:].decode(errors="ignore")
            stem = stem.encode()[: room - len(ending.encode())].decode(errors="ignore")
        return stem + mark + ending

    def _in_one_form(self, text: str) -> str:
        return unicodedata.normalize("NFD", text) if self.ignores_form else text


def _creates(path: Path) -> bool:
    try:
        path.touch()
    except (OSError, UnicodeEncodeError):
        return False
    return True


def _links(path: Path) -> bool:
    try:
        path.symlink_to("a")
    except OSError:
        return False
    return True
