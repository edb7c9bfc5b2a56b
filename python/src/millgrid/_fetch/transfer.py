"""Downloads one file: by the grid's presigned URL, or else with the caller's own credentials."""

from __future__ import annotations

import enum
import http.client
import ssl
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from concurrent.futures import CancelledError
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from .._errors import NotFound, StorageError
from .._storage import Storage
from .._wire import results
from .listing import Selection
from .record import PIECE_BYTES, FetchedFile, write_file

#: Tries for each file, and the timeout of each socket operation.
MAX_TRIES, TIMEOUT_SECONDS = 6, 60.0

_PASSING_ERRORS = (urllib.error.URLError, ConnectionError, TimeoutError, ssl.SSLError, http.client.HTTPException)
#: The reasons of a `StorageError` that mean that the caller's own credentials don't reach an object.
_OUT_OF_REACH = ("AccessDenied", "403", "NO_BOTO3")


class Obstacle(enum.Enum):
    """The reason why a download has written nothing."""

    MISSING = enum.auto()
    #: The object isn't the one that was published any more.
    OVERWRITTEN = enum.auto()
    #: S3 refuses the URL, which may have expired.
    DENIED = enum.auto()


@dataclass(frozen=True)
class _Source:
    """An object to download."""

    url: str
    #: Empty if the caller's own credentials are needed.
    download_url: str
    #: The ETag that the object must have; empty for any.
    etag: str = ""


class Transfers:
    """The downloads of one fetch. Safe to use from any thread."""

    def __init__(self, storage: Storage, directory: Path, selection: Selection) -> None:
        self._storage = storage
        self._directory = directory
        self._selection = selection
        self._stopped = threading.Event()
        self._creating_client = threading.Lock()

    def stop(self) -> None:
        """Makes the running downloads raise `CancelledError`, and leave no file."""
        self._stopped.set()

    def fetch(self, file: results.ResultFile, place: str, *, has_copies: bool) -> FetchedFile | Obstacle:
        """Downloads a file as it was published, from its copy if its page has named the copies.

        A result that was overwritten and has no copy gets the newer content, and is marked. That of a revision is left
        out instead.
        """
        present = _Source(file.url, file.download_url)
        if self._selection.failed:
            return self._get(present, place)

        is_of_revision = self._selection.revision is not None
        outcome = self._get(replace(present, etag=file.etag), place)
        may_have_copy = outcome is Obstacle.OVERWRITTEN or (outcome is Obstacle.MISSING and is_of_revision)
        if not may_have_copy or not has_copies:
            return outcome

        copied = self._get_copy(file, place)
        if copied is not Obstacle.MISSING or is_of_revision:
            return copied

        newer = self._get(present, place)
        return newer if isinstance(newer, Obstacle) else replace(newer, overwritten=True)

    def _get_copy(self, file: results.ResultFile, place: str) -> FetchedFile | Obstacle:
        if not file.copy_url:
            return Obstacle.MISSING
        try:
            return self._get(_Source(file.copy_url, file.copy_download_url), place)
        except StorageError as error:
            if error.reason not in _OUT_OF_REACH:
                raise
            return Obstacle.MISSING

    def _get(self, source: _Source, place: str) -> FetchedFile | Obstacle:
        if source.download_url:
            return self._get_by_link(source, place)

        # boto3 can't create clients in several threads at once.
        with self._creating_client:
            self._storage.client()
        try:
            return self._storage.download(source.url, partial(self._receive, source, place))
        except NotFound:
            return Obstacle.MISSING

    def _get_by_link(self, source: _Source, place: str) -> FetchedFile | Obstacle:
        problem = ""
        for failures in range(MAX_TRIES):
            time.sleep(0.1 * (2**failures - 1))
            self._check_stop()
            try:
                with urllib.request.urlopen(source.download_url, timeout=TIMEOUT_SECONDS) as response:
                    headers = {name.lower(): value for name, value in response.headers.items()}
                    return self._receive(source, place, headers, response)
            except urllib.error.HTTPError as error:
                error.close()
                if error.code == 404:
                    return Obstacle.MISSING
                # S3 answers 400 to an expired token.
                if error.code in (400, 403):
                    return Obstacle.DENIED
                problem = f"S3 answered {error.code} {error.reason}"
            except _PASSING_ERRORS as error:
                problem = str(getattr(error, "reason", error))

        hint = "this machine must be able to reach the grid's S3 endpoint; fetch again to retry"
        raise StorageError(f"can't download {source.url}: {problem}", hint=hint, reason="DOWNLOAD_FAILED")

    def _receive(self, source: _Source, place: str, headers: Mapping[str, str], body: Any) -> FetchedFile | Obstacle:
        """Writes the body of a GET, unless it is another version of the object. Headers have lower-case names."""
        expected = source.etag.strip('"')
        if expected and headers.get("etag", expected).strip('"') != expected:
            return Obstacle.OVERWRITTEN

        is_executable = headers.get("x-amz-meta-millgrid-executable") == "true"
        return write_file(self._directory, place, self._pieces(body), executable=is_executable)

    def _pieces(self, body: Any) -> Iterator[bytes]:
        while piece := body.read(PIECE_BYTES):
            self._check_stop()
            yield piece

        # boto3 raises by itself, and urllib only counts the bytes that are left.
        if isinstance(body, http.client.HTTPResponse) and body.length:
            raise ConnectionError("the connection ended before the file did")

    def _check_stop(self) -> None:
        if self._stopped.is_set():
            raise CancelledError
