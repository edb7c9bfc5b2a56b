"""Uploads an archive through the presigned URLs of `UploadArchive`, so no AWS credentials are needed."""

from __future__ import annotations

import contextlib
import http.client
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator

from .._errors import MillgridError, StorageError
from .._grid import Grid
from .._wire import UPLOAD_ARCHIVE, jobs
from .tar import ChangedError

#: Reads an archive from its beginning, in pieces.
Source = Callable[[], Iterator[bytes]]

#: Failed tries in a row after which an upload is given up, and the timeout of each socket operation.
MAX_TRIES, TIMEOUT_SECONDS = 6, 60.0
#: Larger uploads show a progress bar.
PROGRESS_BYTES = 16 << 20


def measure(source: Source) -> tuple[bytes, int]:
    """The hash and the size of an archive."""
    from blake3 import blake3  # `import millgrid` must work on a worker that lacks it.

    digest, size = blake3(), 0
    for piece in source():
        digest.update(piece)
        size += len(piece)
    return digest.digest(), size


def store(grid: Grid, source: Source, digest: bytes, size: int, label: str) -> None:
    """Makes sure that the grid has an archive, and keeps it for the next hour.

    Raises:
        ChangedError: The source no longer has this hash. The upload is not completed.
        StorageError: S3 can't be reached, or refuses the parts.
    """
    request = jobs.UploadArchiveRequest(hash=digest, size=size)
    answer = grid.call(UPLOAD_ARCHIVE, request)
    if answer.stored:
        return
    reader, failures = _Reader(source), 0
    with _progress(size, label) as advance_to:
        while not answer.stored:
            request.upload_id = answer.upload_id
            try:
                for part in answer.parts:
                    data = reader.read(part.offset, part.size)
                    if part.offset + part.size == size and reader.digest() != digest:
                        raise ChangedError
                    _put(part.url, data)
                    failures = 0
                    advance_to(part.offset + part.size)
            except _TransientError as error:
                failures += 1
                if failures == MAX_TRIES:
                    hint = "this machine must be able to reach the grid's S3 endpoint; submit again to retry"
                    raise StorageError(f"can't upload {label}: {error}", hint=hint, reason="UPLOAD_FAILED") from None
                time.sleep(0.1 * 2**failures)
            answer = _next_parts(grid, request)


def _next_parts(grid: Grid, request: jobs.UploadArchiveRequest) -> jobs.UploadArchiveResponse:
    try:
        return grid.call(UPLOAD_ARCHIVE, request)
    except MillgridError as error:
        if error.reason != "UPLOAD_NOT_FOUND":
            raise
    request.upload_id = ""
    return grid.call(UPLOAD_ARCHIVE, request)


class _TransientError(Exception):
    """A part was not stored; a fresh URL or another try may help."""


def _put(url: str, data: bytes) -> None:
    request = urllib.request.Request(url, data, {"Content-Type": "application/octet-stream"}, method="PUT")
    try:
        urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS).close()
    except urllib.error.HTTPError as error:
        with error:
            raise _TransientError(f"S3 answered {error.code} {error.reason}") from None
    except (OSError, http.client.HTTPException) as error:
        raise _TransientError(str(getattr(error, "reason", error))) from None


class _Reader:
    """Reads ranges of a source, and hashes everything up to the end of the last one."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._rewind()

    def _rewind(self) -> None:
        from blake3 import blake3

        self._pieces, self._hash = self._source(), blake3()
        self._offset, self._rest = 0, b""

    def read(self, offset: int, size: int) -> bytes:
        if offset < self._offset:
            self._rewind()
        for _ in self._take(offset - self._offset):
            pass
        return b"".join(self._take(size))

    def digest(self) -> bytes:
        return self._hash.digest()

    def _take(self, count: int) -> Iterator[bytes]:
        while count:
            piece = self._rest or next(self._pieces, None)
            if piece is None:
                raise ChangedError
            piece, self._rest = piece[:count], piece[count:]
            self._hash.update(piece)
            self._offset += len(piece)
            count -= len(piece)
            yield piece


@contextlib.contextmanager
def _progress(size: int, label: str) -> Iterator[Callable[[int], object]]:
    if size <= PROGRESS_BYTES:
        yield lambda offset: None
        return
    from tqdm import tqdm

    from .._notebook import in_notebook

    # With `disable=None`, tqdm shows nothing unless standard error is a terminal.
    hidden = False if in_notebook() else None
    with tqdm(total=size, desc=f"uploading {label}", unit="B", unit_scale=True, leave=False, disable=hidden) as bar:
        yield lambda offset: bar.update(offset - bar.n)
