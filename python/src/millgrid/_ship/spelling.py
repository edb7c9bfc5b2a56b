"""The hint for a file that a task asks for by a name which only the disk of a Mac or of Windows takes for its own.

The rules are the command line's (`cli/submission/src/missing_file/spelling.rs`).
"""

from __future__ import annotations

import os
import posixpath
import re
import unicodedata
from pathlib import Path

from .._base._wire import jobs
from . import sent

_COMPLAINT = re.compile(r"no such file|not found|can't open|cannot open|cannot find", re.IGNORECASE)


def advice(spec: jobs.JobSpec, errors: str) -> str:
    """The hint, if `errors` miss a file that the job's project or inputs have under another spelling; else empty."""
    origins = _origins(spec)

    complaints = filter(_COMPLAINT.search, _unescaped(errors).splitlines())
    # A line begins with the name of the program that complains, and Python makes a script's path absolute.
    words = (word for line in complaints for word in re.split(r"""[ '"`:,]""", line.split(": ", 1)[-1]))
    for asked in (word.rpartition("/work/")[2].removeprefix("./") for word in words):
        for destination, local in origins:
            if stored := _sent_spelling(destination, local, asked):
                return _hint(asked, stored)
    return ""


def _origins(spec: jobs.JobSpec) -> list[tuple[str, Path]]:
    """The local path of each destination. If this machine has no note of one, it may be in the current directory."""
    keys = [(one.path, sent.archive_key(one)) for one in spec.archives]
    keys += [(one.path, sent.file_key(one)) for one in spec.files]
    origins = [(destination, path) for destination, key in keys for path in sent.paths(key)]

    has_other_files = len(origins) < len(keys) or bool(spec.inputs)
    return [*origins, (".", Path())] if has_other_files else origins


def _sent_spelling(destination: str, local: Path, path: str) -> str | None:
    """`_other_spelling` for a path in the task's directory, to which `local` was sent as `destination`."""
    destination = posixpath.normpath(destination)
    if destination == ".":
        return _other_spelling(local, path)

    is_directory = os.path.isdir(local)
    remote = posixpath.join(destination if is_directory else posixpath.dirname(destination), "")
    if not path.startswith(remote):
        return None

    below = _other_spelling(local if is_directory else local.parent, path.removeprefix(remote))
    return remote + below if below and (is_directory or remote + below == destination) else None


def _hint(asked: str, stored: str) -> str:
    if _decomposed(stored) == _decomposed(asked):
        difference = "in another Unicode form, with accents joined to their letters or apart from them"
    else:
        difference = "in another case"

    problem = f"the task asked for `{asked}`, but the file here is spelled {difference}: `{stored}`"
    return f"{problem}. On the worker these are two names; rename the file to `{asked}`"


def _other_spelling(directory: Path, path: str) -> str | None:
    """The path under which a file is stored, if that is not `path` and this machine or a Mac opens it by `path`."""
    if path.startswith("/"):
        return None
    opens_here = os.path.isfile(directory / path)

    def key(name: str) -> str:
        return _decomposed(name).lower() if opens_here else _decomposed(name)

    stored: list[str] = []
    for asked in path.split("/"):
        try:
            alike = [name for name in os.listdir(directory.joinpath(*stored)) if key(name) == key(asked)]
        except OSError:
            return None
        if not alike:
            return None
        stored.append(asked if asked in alike else alike[0])

    found = "/".join(stored)
    return found if found != path and os.path.isfile(directory / found) else None


def _decomposed(text: str) -> str:
    return unicodedata.normalize("NFD", text)


def _unescaped(errors: str) -> str:
    r"""A text in which the quoting of GNU's tools in the C locale, as in `'caf'$'\303\251''.csv'`, is undone."""
    text = errors.replace("'$'\\", "\\").replace("''", "").encode(errors="replace")
    return re.sub(rb"\\([0-3][0-7]{2})", lambda found: bytes([int(found[1], 8)]), text).decode(errors="replace")
