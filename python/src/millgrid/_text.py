"""Text for messages. In what other users chose, control characters become U+FFFD, as in the command line."""

from __future__ import annotations

import re
from collections.abc import Sequence

#: Characters that move the cursor, break a line or reorder text, apart from the tab and the newline.
_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")
#: The most jobs that a sentence names.
_NAMED_JOBS = 10


def printable(text: str) -> str:
    """Replace control characters, but keep newlines and tabs."""
    return _CONTROLS.sub("\ufffd", text.replace("\r\n", "\n"))


def one_line(text: str) -> str:
    """Replace control characters, including newlines."""
    return printable(text).replace("\n", "\ufffd")


def counted(count: int, noun: str) -> str:
    """`1 file` or `2 files`."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def named_jobs(ids: Sequence[int]) -> str:
    """`job 7`, `jobs 7, 8` or `jobs 1, 2, ... and 5 more`."""
    noun = "job" if len(ids) == 1 else "jobs"
    more = f" and {len(ids) - _NAMED_JOBS} more" if len(ids) > _NAMED_JOBS else ""
    return f"{noun} {', '.join(map(str, ids[:_NAMED_JOBS]))}{more}"
