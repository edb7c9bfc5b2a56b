"""One fetch, from the directory's earlier record to its new one."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from .. import _out_of_date
from .._errors import MillgridError, NotFound
from .._grid import Grid
from .._notice import logger
from .._text import counted, one_line
from .._wire import GET_MEMBER, cluster
from . import notes, table
from .directory import Directory, Fetched
from .download import Downloader, present_results
from .listing import JobFiles
from .record import FetchedJob


def fetch(files: JobFiles, to: str | os.PathLike[str], *, replace: bool) -> list[Path]:
    """Downloads the files, and records those that were written, even after an error or Ctrl-C. Returns their paths."""
    directory = Directory(Path(to).expanduser(), replaces=replace)
    if directory.lacks_record and table.is_in(directory.path):
        effect = "its files are neither named nor deleted"
        _warn([f"`{directory.path}` holds an earlier fetch that left no record, so {effect}"])

    entry = FetchedJob.of(files.job, _cluster_id(files.client._grid))
    fetched = Fetched()
    try:
        _download(files, directory, fetched, directory.earlier_entry(entry))
        places = fetched.places()
    finally:
        _warn(directory.settle(entry, files.selection, fetched))

    if fetched.missing:
        raise _not_found(files, fetched, replace=replace)
    return [directory.path / place for place in places]


def _download(files: JobFiles, directory: Directory, fetched: Fetched, earlier: FetchedJob | None) -> None:
    """Downloads the files and the table of rows. `earlier` has the job's files that the directory holds already."""
    grid, job, selection = files.client._grid, files.job, files.selection
    out_of_date = _out_of_date.of(grid, job, selection.call_index)
    if earlier is not None:
        of_whole_job = out_of_date if selection.call_index is None else _out_of_date.of(grid, job)
        fetched.results = present_results(grid, earlier, of_whole_job)
    Downloader(files, directory, out_of_date, fetched).run()

    # The table of an earlier fetch may show tasks as succeeded that have failed since.
    has_table = job.spec.array.HasField("rows") and selection.call_index is None
    if has_table and (fetched.attempts or earlier is not None):
        fetched.table = table.write(grid, job.id, directory.path)

    _warn(notes.of(files, fetched))
    if out_of_date is not None and not selection.failed:
        _warn([f"job {job.id}: {out_of_date}"])


def _cluster_id(grid: Grid) -> str | None:
    try:
        return grid.call(GET_MEMBER, cluster.GetMemberRequest()).cluster_id
    except MillgridError:  # A task may fetch, but not ask this.
        return None


def _not_found(files: JobFiles, fetched: Fetched, *, replace: bool) -> NotFound:
    count = counted(len(fetched.missing), "file")
    message = f"the grid no longer has {count} of job {files.job.id}, such as `{one_line(min(fetched.missing))}`"

    if files.selection.revision is None:
        hint = "results expire, and `job.clean()` deletes them; run the tasks again"
    else:
        hint = "they have expired or were cleaned, or a retry overwrote them and no copy could be kept"
    if replace:
        hint += "; the files of earlier fetches were not deleted"
    return NotFound(message, hint=hint, reason="NO_SUCH_KEY")


def _warn(remarks: Iterable[str]) -> None:
    for remark in remarks:
        logger.warning("millgrid: %s", one_line(remark))
