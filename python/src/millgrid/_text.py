"""Makes text that other users chose safe to print: control characters become U+FFFD, as in the command line."""

from __future__ import annotations

import re

#: Characters that move the cursor, break a line or reorder text, apart from the tab and the newline.
_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")


def printable(text: str) -> str:
    """Replace control characters, but keep newlines and tabs."""
    return _CONTROLS.sub("\ufffd", text.replace("\r\n", "\n"))


def one_line(text: str) -> str:
    """Replace control characters, including newlines."""
    return printable(text).replace("\n", "\ufffd")
