"""Downloads one file: by the grid's presigned URL, or else with the caller's own credentials."""

from __future__ import annotations

import contextlib
import enum
import http.client
import ssl
import threading
import urllib.error
import urllib.request
from collections.abc import Mapping
from concurrent.futures import CancelledError
from dataclasses import dataclass
from functools import partial
from typing import Any

from .._errors import NotFound, StorageError
from .._storage import Storage
from .._wire import results
from .listing import Selection
from .record import PIECE_BYTES
from .staging import Partial, Staged, Staging

#: Further tries of one file without progress, with a pause that doubles: half a minute in all.
RETRIES, FIRST_PAUSE_SECONDS = 7, 0.25
#: The timeout of each socket operation.
TIMEOUT_SECONDS = 60.0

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


@dataclass(frozen=True)
class _Target:
    """The file that a download writes."""

    place: str
    #: The ETag under which the content was published. Empty if it isn't known, so the download can't be continued.
    version: str
    partial: Partial

    @property
    def offset(self) -> int:
        """The first byte to ask for."""
        return self.partial.size if self.version else 0

    def close(self) -> None:
        self.partial.close()


class Transfers:
    """The downloads of one fetch. Safe to use from any thread."""

    def __init__(self, storage: Storage, staging: Staging, selection: Selection) -> None:
        self._storage = storage
        self._staging = staging
        self._selection = selection
        self._stopped = threading.Event()
        self._creating_client = threading.Lock()

    def stop(self) -> None:
        """Makes the running downloads raise `CancelledError`. A later fetch continues them."""
        self._stopped.set()

    def fetch(self, file: results.ResultFile, place: str, *, has_copies: bool) -> Staged | Obstacle:
        """Downloads a file as it was published, from its copy if its page has named the copies.

        A result that was overwritten and has no copy gets the newer content, and is marked. That of a revision is left
        out instead.
        """
        is_of_revision = self._selection.revision is not None
        with self._target(file, place, file.etag) as target:
            outcome = self._get(_Source(file.url, file.download_url, file.etag), target)
            if outcome is Obstacle.OVERWRITTEN and (self._selection.failed or self._selection.checkpoint):
                return self._get_present(file, place)

            may_have_copy = outcome is Obstacle.OVERWRITTEN or (outcome is Obstacle.MISSING and is_of_revision)
            if not may_have_copy or not has_copies:
                return outcome

            copied = self._get_copy(file, target)
            if copied is not Obstacle.MISSING or is_of_revision:
                return copied

        newer = self._get_present(file, place)
        if isinstance(newer, Staged):
            newer.file.overwritten = True
        return newer

    def _target(self, file: results.ResultFile, place: str, version: str) -> contextlib.closing[_Target]:
        """Opens the download of one version of a file, with the bytes that earlier fetches have got."""
        # The last byte is always asked for, because the answer also tells whether the file is executable.
        kept_bytes = max(0, file.size - 1) if version else 0
        path = self._staging.download(place, file.url, version)
        return contextlib.closing(_Target(place, version, Partial(path, kept_bytes)))

    def _get_present(self, file: results.ResultFile, place: str) -> Staged | Obstacle:
        """Downloads whatever the object holds now."""
        with self._target(file, place, "") as target:
            return self._get(_Source(file.url, file.download_url), target)

    def _get_copy(self, file: results.ResultFile, target: _Target) -> Staged | Obstacle:
        if not file.copy_url:
            return Obstacle.MISSING
        try:
            return self._get(_Source(file.copy_url, file.copy_download_url), target)
        except StorageError as error:
            if error.reason not in _OUT_OF_REACH:
                raise
            return Obstacle.MISSING

    def _get(self, source: _Source, target: _Target) -> Staged | Obstacle:
        get = self._get_by_link if source.download_url else self._get_with_credentials
        retries = 0
        most_bytes = target.offset

        while True:
            self._check_stop()
            try:
                return get(source, target)
            except _PASSING_ERRORS as error:
                problem = str(getattr(error, "reason", error))

            if target.offset > most_bytes:
                most_bytes = target.offset
                retries = 0
            if retries == RETRIES:
                hint = "this machine must be able to reach the grid's S3 endpoint; fetch again to continue"
                raise StorageError(f"can't download {source.url}: {problem}", hint=hint, reason="DOWNLOAD_FAILED")
            self._stopped.wait(FIRST_PAUSE_SECONDS * 2**retries)
            retries += 1

    def _get_with_credentials(self, source: _Source, target: _Target) -> Staged | Obstacle:
        # boto3 can't create clients in several threads at once.
        with self._creating_client:
            self._storage.client()

        offset = target.offset
        try:
            return self._storage.download(source.url, partial(self._receive, source, target), offset)
        except NotFound:
            return Obstacle.MISSING
        except StorageError as error:
            # The object may have been replaced by a shorter one.
            if not offset or error.reason != "InvalidRange":
                raise
            target.partial.restart()
            return self._get_with_credentials(source, target)

    def _get_by_link(self, source: _Source, target: _Target) -> Staged | Obstacle:
        asked = {"Range": f"bytes={target.offset}-"} if target.offset else {}
        request = urllib.request.Request(source.download_url, headers=asked)
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as response:
                headers = {name.lower(): value for name, value in response.headers.items()}
                return self._receive(source, target, headers, response)
        except urllib.error.HTTPError as error:
            error.close()
            if error.code == 404:
                return Obstacle.MISSING
            # S3 answers 400 to an expired token.
            if error.code in (400, 403):
                return Obstacle.DENIED
            if error.code == 416:
                target.partial.restart()
            raise ConnectionError(f"S3 answered {error.code} {error.reason}") from None

    def _receive(self, source: _Source, target: _Target, headers: Mapping[str, str], body: Any) -> Staged | Obstacle:
        """Writes the body of a GET, unless it is another version of the object. Headers have lower-case names."""
        expected = source.etag.strip('"')
        if expected and headers.get("etag", expected).strip('"') != expected:
            return Obstacle.OVERWRITTEN

        # A copy never changes, so it needs no ETag.
        is_same_version = not expected or "etag" in headers
        if "content-range" not in headers:
            target.partial.restart()
        elif not is_same_version or not headers["content-range"].startswith(f"bytes {target.offset}-"):
            target.partial.restart()
            raise ConnectionError("S3 answered with a part that doesn't continue the file")

        # `read1` returns what has arrived, so a slow download keeps its bytes and can be stopped.
        read = body.read1 if isinstance(body, http.client.HTTPResponse) else body.read
        while piece := read(PIECE_BYTES):
            target.partial.append(piece)
            self._check_stop()
        # boto3 raises by itself, and urllib only counts the bytes that are left.
        if isinstance(body, http.client.HTTPResponse) and body.length:
            raise ConnectionError("the connection ended before the file did")

        staged = target.partial.finish(target.place, executable=headers.get("x-amz-meta-millgrid-executable") == "true")
        staged.file.etag = target.version.strip('"') or None
        return staged

    def _check_stop(self) -> None:
        if self._stopped.is_set():
            raise CancelledError
