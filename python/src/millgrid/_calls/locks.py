"""Checks that a job says which packages its calls get, as `reuse` needs it."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path

from .._ship.environments import env_files
from .._ship.environments._installed import normal
from .._ship.environments.project import Project
from .._ship.environments.requirement_lines import Line, NamedPath, Reader, read_text

#: One version of a package, a commit or a checksum.
_PINNED = re.compile(r"^[\w.\-\[\], ]+===?\s*[\w.!+-]+(?![\w.!+*-])|@[0-9a-f]{40}|#sha256=")
#: A line of a requirements file that installs something: not a comment, a path in the project or an index.
_INSTALLS = re.compile(r"[^#.-]|-r|--requirement|(-e|--editable)[ =]+[^ .]")
#: A requirement that an index serves, which a constraint can pin.
_FROM_INDEX = re.compile(r"(\w[\w.-]*)\s*(\[[^\]]*\])?\s*([<>=!~(;#]|--|$)")


def lack_of_lock(project: Project, *, has_image: bool) -> str:
    """The reason why a changed package would go unnoticed; empty if there is none."""
    if project.uv or project.pixi:
        lock = "uv.lock" if project.uv else "pixi.lock"
        return "" if project.directory and (project.directory / lock).is_file() else f"the project has no `{lock}`"

    if project.conda:
        is_lock = re.search(r"^(@EXPLICIT|package:)", read_text("reuse", project.conda), re.MULTILINE)
        return "" if is_lock else f"`{project.conda}` is not a lock file"

    if project.requirements:
        return _lack_in_file(project, project.requirements)

    if project.env is not None and project.env.is_made:
        return _first_unpinned(env_files.new_reader(project.start).lines(project.env.requirements))

    return "" if has_image else "the calls use whatever is installed on their worker"


def _lack_in_file(project: Project, file: Path) -> str:
    def is_shipped(named: NamedPath, path: Path) -> bool:
        # Workers read an absolute path themselves, even if it leads into the project here.
        return not os.path.isabs(named.path) and project.inside(str(path)) is not None

    reader = Reader("reuse", project.directory or file.parent, is_shipped)
    return _first_unpinned(reader.of_file(file))


def _first_unpinned(found: Iterable[Line]) -> str:
    lines = [line for line in found if line.sent is None]
    # A constraint with a marker may not apply on a worker.
    constraints = [line.text.strip() for line in lines if line.is_constraint and ";" not in line.text]
    constrained = {_package(text) for text in constraints if _PINNED.search(text)} - {""}

    for line in lines:
        text = line.text.strip()
        if line.is_constraint or not _INSTALLS.match(text) or _PINNED.search(text) or _package(text) in constrained:
            continue

        # The rest of the line may hold a password.
        shown = re.split("[@:]", text)[0].strip()
        return f"`{shown:.80}` is not " + ("sent with the job, as by `ship`" if line.named else "pinned with `==`")
    return ""


def _package(text: str) -> str:
    """The name in a requirement that an index serves; otherwise empty."""
    found = _FROM_INDEX.match(text)
    return normal(found[1]) if found else ""
