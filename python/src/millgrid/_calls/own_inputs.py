"""The local inputs that only one call gets, because a placeholder in their source stands for its argument or index."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from .._base._wire import jobs
from .._ship import task_files
from .._ship.task_files import TaskFiles
from .local_files import Copies, Local, Root


class OwnInput(NamedTuple):
    """One such input, as it was when its call was taken."""

    #: The source with its placeholders, and with the call's values.
    source: str
    name: str
    local: Local


def take(
    sources: Sequence[str], directory: str, index: int, row: Mapping[str, object] | None, copies: Copies
) -> tuple[OwnInput, ...]:
    """The inputs that these sources name for a call. Raises `InvalidArgument` if one can't be read."""
    named = TaskFiles(sources).names(index, row)
    return tuple(
        OwnInput(source, name, copies.take(str(task_files.existing(name, index, directory)))) for source, name in named
    )


def roots_of(inputs: Iterable[OwnInput]) -> list[Root]:
    """Those of the inputs that are still to be read."""
    return [one.local for one in inputs if isinstance(one.local, Root)]


def add(spec: jobs.JobSpec, tasks: Sequence[Sequence[OwnInput]]) -> tuple[dict[str, Local], list[dict[str, str]]]:
    """Returns a job's files by the names that workers look up, and more columns for each row.

    A file may have changed between two tasks. Its source then ends with a column that tells the versions apart.
    """
    files: dict[str, Local] = {}
    versions: dict[tuple[str, Local], str] = {}
    for one in (one for task in tasks for one in task):
        if (one.name, one.local) not in versions:
            ending = ""
            while one.name + ending in files:
                ending += f"#{len(files)}"
            versions[one.name, one.local] = ending
            files[one.name + ending] = one.local
    task_files.check_count(len(files))

    changed = sorted({one.source for task in tasks for one in task if versions[one.name, one.local]})
    columns = {source: f"millgrid.version{number}" for number, source in enumerate(changed)}
    for staged in spec.inputs:
        if staged.source in columns:
            staged.source += f"{{{columns[staged.source]}}}"

    if not columns:
        return files, [{}] * len(tasks)
    endings = ({one.source: versions[one.name, one.local] for one in task} for task in tasks)
    return files, [{column: found.get(source, "") for source, column in columns.items()} for found in endings]
