"""Sends the local wheels, directories and lists that an `Env` names, so that workers build it from their content."""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from ..._base._warnings import warn
from ..._base._wire import jobs
from .. import sent
from ..archives import Archives
from ._env import Env
from .requirement_lines import Line, NamedPath, Reader

#: The first rules version whose workers give such files to a build.
RULES = 13
#: Their directory there, as in `proto/src/environments.rs`.
_FOLDER = ".millgrid/env_files"


def names_paths(env: Env) -> bool:
    """Whether the environment may depend on files of this machine."""
    return any(NamedPath.on(line) for text in env.requirements for line in text.splitlines())


def new_reader(start: str) -> Reader:
    """A reader for the requirements of an `Env`. A path that this machine lacks is taken to be on the workers."""
    return Reader("env", Path(start).absolute(), lambda _, path: os.path.exists(path))


def send(spec: jobs.JobSpec, env: Env, archives: Archives, start: str = "") -> Env:
    """Adds the files to a job, and returns the environment that installs those copies. See `Project.start`."""
    if not names_paths(env):
        return env

    reader = new_reader(start)
    lines = list(reader.lines(env.requirements))
    lists = sorted(file for file, _ in reader.files)
    archives.note_read(lists)

    needs_archives = any(line.sent or line.is_constraint for line in lines)
    if needs_archives and not archives.follows(RULES):
        return _read_by_workers(env, [*lists, *(line.sent for line in lines if line.sent)])

    texts = [_sent_line(spec, line, archives) for line in lines]
    requirements = [text for text, line in zip(texts, lines, strict=True) if not line.is_constraint]
    if constraints := [text for text, line in zip(texts, lines, strict=True) if line.is_constraint]:
        archives.add_bytes(spec, f"{_FOLDER}/constraints.txt", "\n".join(constraints).encode() + b"\n")
        requirements.append(f"-c ./{_FOLDER}/constraints.txt")
    return replace(env, requirements=tuple(requirements))


def _sent_line(spec: jobs.JobSpec, line: Line, archives: Archives) -> str:
    if line.named is None or line.sent is None:
        return line.text

    # Installers read a wheel's version from its name. The number doesn't depend on the job's other archives.
    number = sum(archive.path.startswith(f"{_FOLDER}/") for archive in spec.archives)
    name = re.sub(r"[^\w.+!-]", "_", line.sent.name)
    place = f"{_FOLDER}/{number}/{name}"
    if line.sent.is_dir() and line.named.option != "-f":
        archives.add_source_tree(spec, place, line.sent)
    else:
        archives.add_input(spec, place, line.sent, keep_links=False, field="env")

    # The copy never changes, and no task has it, so it isn't installed as editable.
    named = replace(line.named, option="") if line.named.option == "-e" else line.named
    prefix = f"{named.name} @ " if line.is_constraint and named.name else ""
    return prefix + named.line_with(f"./{place}")


def _read_by_workers(env: Env, paths: Iterable[Path]) -> Env:
    """On an older grid, a comment with the files' versions at least causes another build after a change."""
    versions = {str(path): sent.signature(path, is_project=True, keep_links=True) for path in paths}
    problem = f"the grid is older than 0.7.0, so workers read `{min(versions)}` themselves"
    warn(f"{problem}, and may install another version of it; upgrade the grid, which then gets a copy")

    digest = hashlib.sha256(ascii(versions).encode()).hexdigest()
    return replace(env, requirements=(*env.requirements, f"# {digest}"))
