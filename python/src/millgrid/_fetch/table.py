"""The table that says which directory of a fetched sweep is which row."""

from __future__ import annotations

import csv
import io
import os
import re
from pathlib import Path

from .. import _rows, _watch
from .._grid import Grid
from .._text import printable
from .._views import word
from .._wire import jobs
from .record import FetchedFile, write_file

#: The table's usual name.
NAME = "tasks.csv"
#: The start of every table.
_HEADER = b"directory,state"

_FORMULA = re.compile("[\t\r\n]|\\s*[-=+@\uff1d\uff0b\uff0d\uff20]")
_NUMBER = re.compile(r"[-+]?(\d+(\.\d*)?|\.\d+)([eE][-+]?\d+)?", re.ASCII)


def write(grid: Grid, job_id: int, directory: Path) -> FetchedFile:
    """Writes the table. It has all tasks, so that it stays right when they are fetched in several steps."""
    records = [_record(task) for task in _watch.pages(grid, jobs.ListTasksRequest(job_id=job_id, rows=True))]
    names = list(dict.fromkeys(name for record in records for name in record))

    text = io.StringIO()
    table = csv.writer(text, lineterminator="\n")
    table.writerow(map(_cell, names))
    table.writerows([_cell(record.get(name, "")) for name in names] for record in records)

    # The user's own `tasks.csv` may be the very table that the sweep came from.
    name = NAME if is_in(directory) or not (directory / NAME).exists() else f"tasks-{job_id}.csv"
    return write_file(directory, name, [text.getvalue().encode("utf-8", "replace")])


def is_in(directory: Path) -> bool:
    """Whether a fetch has written the usual table into a directory."""
    if not os.path.isfile(directory / NAME):
        return False
    try:
        with (directory / NAME).open("rb") as file:
            return file.read(len(_HEADER)) == _HEADER
    except OSError:
        return False


def _record(task: jobs.Task) -> dict[str, str]:
    columns = _rows.columns(_rows.parse(task.row or "null"))
    values = {f"row.{name}": _rows.word(value) for name, value in columns.items()}
    return {"directory": str(task.index), "state": word(jobs.TaskState, task.state) or "", **values}


def _cell(text: str) -> str:
    """A text that a spreadsheet doesn't run as a formula."""
    return ("'" if _FORMULA.match(text) and not _NUMBER.fullmatch(text) else "") + printable(text)
