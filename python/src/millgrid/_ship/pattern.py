"""One line of an ignore file, as gitignore(5) defines it. The CLI's `archive/pattern.rs` has the same rules."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator
from dataclasses import dataclass

_NAMED_CLASSES = {
    b"alnum": rb"0-9A-Za-z",
    b"alpha": rb"A-Za-z",
    b"blank": rb" \t",
    b"cntrl": rb"\x00-\x1f\x7f",
    b"digit": rb"0-9",
    b"graph": rb"!-\~",
    b"lower": rb"a-z",
    b"print": rb" -\~",
    b"punct": rb"!-/:-@\[-`{-\~",
    b"space": rb" \t\n\r",
    b"upper": rb"A-Z",
    b"xdigit": rb"0-9A-Fa-f",
}
_MAX_EXPANDED_BYTES = 1 << 20
_TOKEN = re.compile(rb"\[[!^]?|\\?.|\Z", re.DOTALL)
_CLASS_MEMBER = re.compile(rb"\[:([^]]*):\]|(\\.|[^\\])(?:-(\\.|[^]\\]))?", re.DOTALL)


@dataclass(frozen=True)
class Pattern:
    """A pattern, which matches bytes rather than characters."""

    #: False for a line that begins with `!`.
    ignores: bool
    directories_only: bool
    #: Whether it describes the whole path below its file's directory, and not only the last name.
    anchored: bool
    #: Matches names that are each followed by a slash.
    regex: re.Pattern[bytes]

    @classmethod
    def parse(cls, line: bytes) -> Pattern | None:
        """Parses a line without its end; none for a comment or a blank line.

        Raises:
            ValueError: It has an unclosed `[`, an unknown `[:class:]` or a backslash at its end.
        """
        trimmed = line.rstrip(b" ")
        escaped_blanks = (len(trimmed) - len(trimmed.rstrip(b"\\"))) % 2
        line = line[: len(trimmed) + escaped_blanks]
        if not line or line.startswith(b"#"):
            return None
        glob = line.removeprefix(b"!").removesuffix(b"/")
        regex = re.compile(_translate(glob.removeprefix(b"/")))
        return cls(not line.startswith(b"!"), line.endswith(b"/"), b"/" in glob, regex)

    def matches(self, path: bytes, start: int, is_directory: bool) -> bool:
        """Whether it matches a path that ends with a slash. Its file's directory is `path[:start]`."""
        start = start if self.anchored else path.rfind(b"/", 0, -1) + 1
        return (is_directory or not self.directories_only) and self.regex.fullmatch(path, start) is not None


def expand_braces(line: bytes) -> Iterator[bytes]:
    """One line for each alternative of `{a,b}`, which only `.millgridignore` has.

    Raises:
        ValueError: They are too many.
    """
    pending, room = [line], _MAX_EXPANDED_BYTES
    while pending:
        line = pending.pop()
        if (group := re.search(rb"(?<!\\)\{([^{},]*,[^{}]*)\}", line)) is None:
            yield line
            continue
        for choice in group[1].split(b","):
            pending.append(line[: group.start()] + choice + line[group.end() :])
            if (room := room - len(pending[-1])) < 0:
                raise ValueError("too many alternatives")


def _translate(glob: bytes) -> bytes:
    # The expressions between the path's `**`, and those between the current name's `*`.
    path, name = [b""], [b""]
    groups = itertools.count()
    for token in _tokens(glob):
        if token == b"*":
            name.append(b"")
        elif token in (b"/", rb"\/", b""):
            is_run = len(name) > 2 and not any(name)
            if is_run:
                path.append(b"")
            # Only `**/` can stand for no name at all.
            if not is_run or token != b"/":
                path[-1] += _join(name, rb"[^/]*?", groups) + b"/"
            name = [b""]
        else:
            name[-1] += token
    return _join(path, rb"(?:[^/]*/)*?", groups)


def _join(pieces: list[bytes], run: bytes, groups: Iterator[int]) -> bytes:
    """Puts a run between pieces. Only the last run backtracks, so the time is never exponential."""
    # Python 3.10 has no atomic groups.
    inner = (b"(?=(?P<g%d>%b))(?P=g%d)" % (n, run + piece, n) for piece, n in zip(pieces[1:-1], groups, strict=False))
    return pieces[0] + b"".join(inner) + run + pieces[-1] if len(pieces) > 1 else pieces[0]


def _tokens(glob: bytes) -> Iterator[bytes]:
    """Stars and slashes as they are written, an expression for each other byte or class, and an empty end."""
    position = 0
    while (found := _TOKEN.match(glob, position)) and (token := found[0]):
        position = found.end()
        if token == b"\\":
            raise ValueError("a backslash at the end")
        if token.startswith(b"["):
            members, position = _class_members(glob, position)
            yield b"(?!/)[%b%b]" % (b"" if token == b"[" else b"^", members)
        elif token in (b"*", b"/", rb"\/"):
            yield token
        else:
            yield rb"[^/]" if token == b"?" else re.escape(token[-1:])
    yield b""


def _class_members(glob: bytes, position: int) -> tuple[bytes, int]:
    members = b""
    while (found := _CLASS_MEMBER.match(glob, position)) and found[1] in (None, *_NAMED_CLASSES):
        name, first, last = found.groups()
        members += (
            _NAMED_CLASSES[name] if name else rb"\x%02x-\x%02x" % (first[-1], max(first[-1], (last or first)[-1]))
        )
        position = found.end()
        if glob.startswith(b"]", position):
            return members, position + 1
    raise ValueError("an unclosed or unknown class")
