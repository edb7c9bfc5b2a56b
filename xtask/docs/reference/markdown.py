"""Markdown that GitHub and MkDocs render alike."""

import re
from collections.abc import Iterable, Sequence


def prose(text: str) -> str:
    """Returns a comment or a help text as one line, escaping what Markdown would interpret outside code spans."""
    parts = re.split(r"(`[^`]*`)", " ".join(text.replace("``", "`").split()))
    parts[::2] = [re.sub(r"[*\\]|(?<=\])[(\[]|\b_|_\b", r"\\\g<0>", part).replace("<", "&lt;") for part in parts[::2]]
    return "".join(parts)


def code(text: str) -> str:
    """Returns a code span, or nothing for an empty text."""
    return f"`{text}`" if text else ""


def fenced(language: str, text: str) -> str:
    """Returns a code block, or nothing for an empty text."""
    return f"```{language}\n{text}\n```" if text else ""


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Returns a table, or nothing if it has no rows."""
    lines = [f"| {' | '.join(map(_cell, row))} |" for row in rows]
    return "\n".join([f"| {' | '.join(header)} |", "|---" * len(header) + "|", *lines]) if lines else ""


def _cell(text: str) -> str:
    # The two renderers disagree about an escaped bar in a code span, but both understand HTML.
    def as_html(span: re.Match[str]) -> str:
        if "|" not in span[1]:
            return span[0]
        return "<code>" + re.sub(r"[<&*_\[]", lambda found: f"&#{ord(found[0])};", span[1]) + "</code>"

    return re.sub(r"`([^`]*)`", as_html, text).replace("|", "&#124;")
