"""Finds a pattern's files: on this machine, on S3, or among a job's results."""

from __future__ import annotations

import importlib.util
import os
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ..._base._warnings import Kind
from ..._base._wire import GET_FOLDERS, identity
from ..._connection._storage import presenting_login
from ..._errors import MillgridError, StorageError
from ..._fetch.listing import JobFiles, Selection, one_task
from ..._syntax._grammar import refuse
from ..._text import counted
from ..._transfer.patience import LineError, Patience
from .. import _names
from . import fetched
from .matches import Matches
from .pattern import Pattern

if TYPE_CHECKING:
    from ..._api._client import Client

#: The longest silence while a page is listed.
PAGE_SECONDS = 60
#: Erases the terminal's current line.
_ERASE = "\r\x1b[K"


def find(pattern: Pattern, queue: str, client: Client) -> Matches:
    """Lists the matches. `queue` is that of the new job."""
    matches = Matches(pattern)

    if pattern.bucket:
        _list_bucket(matches, queue, client)
    elif pattern.job:
        _list_results(matches, client)
    else:
        _list_directory(matches, pattern.local_directory(), "", ())

    matches.finish()
    if pattern.is_local:
        fetched.warn_of_results(matches)
    return matches


def _list_directory(matches: Matches, directory: Path, prefix: str, ancestors: tuple[Path, ...]) -> None:
    """Lists a local directory whose files' names begin with `prefix`. Links are followed, except into `ancestors`."""
    glob = matches.pattern.glob
    try:
        own_names = os.listdir(directory)
    except OSError as error:
        raise refuse("each_file", f"can't list `{directory}`: {error.strerror}", "check the pattern") from error

    resolved = directory.resolve()
    if resolved in ancestors:
        return

    for own_name in own_names:
        name = prefix + own_name
        path = directory / own_name

        if os.path.isdir(path):
            if glob.reaches(name):
                _list_directory(matches, path, f"{name}/", (*ancestors, resolved))
        elif os.path.isfile(path):
            matches.offer(glob.directory + name)
        elif glob.matches(name):
            matches.skip(name, "is a broken link, a pipe or a device")


def _list_results(matches: Matches, client: Client) -> None:
    pattern = matches.pattern
    if pattern.job == "0":
        raise refuse("each_file", "a step of the same flow has no results yet", "submit this job once that has ended")

    job = _names.find(client._grid, pattern.job)
    if not job.HasField("end_time"):
        raise refuse("each_file", f"job {job.id} has not finished, so its results can't be listed yet", "wait for it")
    matches.job_id = job.id

    unsuccessful = job.task_count - job.tasks.succeeded
    if unsuccessful > 0 and pattern.index is None:
        tasks = counted(unsuccessful, "task")
        Kind.LEFT_OUT.log(f"{tasks} of job {job.id} did not succeed, and left no results to match")

    selection = Selection() if pattern.index is None else Selection(one_task(pattern.index))
    for file in JobFiles(client, job, selection):
        if not file.superseded:
            matches.offer(file.path, file.index)


def _list_bucket(matches: Matches, queue: str, client: Client) -> None:
    """Shows its progress on a terminal from the second page on."""
    has_terminal = sys.stderr is not None and sys.stderr.isatty()
    listed = 0
    progress = ""

    try:
        for page in _pages(matches.pattern, queue, client):
            for found in page.get("Contents", ()):
                matches.offer(found["Key"])
                listed += 1

            if has_terminal and page.get("NextContinuationToken"):
                progress = f"listing: {len(matches.files):,} of {listed:,} files match"
                print(_ERASE + progress, end="", file=sys.stderr, flush=True)
    finally:
        if progress:
            print(_ERASE, end="", file=sys.stderr, flush=True)


def _pages(pattern: Pattern, queue: str, client: Client) -> Iterator[Any]:
    """After a failure, the listing continues with the next kind of credentials."""
    if importlib.util.find_spec("boto3") is None:
        hint = "install it with `pip install 'millgrid[s3]'`"
        raise StorageError("listing S3 needs boto3, which is not installed", hint=hint, reason="NO_BOTO3")
    from botocore.exceptions import BotoCoreError, ClientError

    prefix = pattern.glob.directory + pattern.glob.name_prefix
    request = {"Bucket": pattern.bucket, "Prefix": prefix}
    if not pattern.glob.is_deep:
        request["Delimiter"] = "/"

    errors = []
    for s3 in _s3_clients(queue, client):
        try:
            while True:
                page = Patience().repeat(partial(_page, s3, request, client))
                yield page
                if not page.get("NextContinuationToken"):
                    return
                request["ContinuationToken"] = page["NextContinuationToken"]
        except LineError as error:
            hint = "this machine must be able to reach the S3 endpoint"
            raise StorageError(f"can't list s3://{pattern.bucket}/{prefix}: {error}", hint=hint) from error
        except (BotoCoreError, ClientError) as error:
            errors.append(error)

    hint = "S3 is listed from this machine: use a prefix of `millgrid folders`, or AWS credentials with s3:ListBucket"
    raise StorageError(f"can't list s3://{pattern.bucket}/{prefix}: {errors[0]}", hint=hint) from errors[0]


def _page(s3: Any, request: dict[str, str], client: Client) -> Any:
    """Raises `LineError` for a failure that may pass, and otherwise boto3's own error."""
    try:
        with presenting_login(s3):
            page = s3.list_objects_v2(**request)
    except Exception as error:
        if isinstance(failure := client._storage._failure(request["Prefix"], error), LineError):
            raise failure from error
        raise
    client._storage._was_reached = True
    return page


def _s3_clients(queue: str, client: Client) -> Iterator[Any]:
    """Clients with the user's credentials, with none, and with the grid's if it issues any."""
    from botocore import UNSIGNED
    from botocore.config import Config

    from ..._connection import boto_clients

    config = client._storage.client(PAGE_SECONDS).meta.config
    settings = client._storage._own_endpoint()
    yield boto_clients.s3(config, settings)
    yield boto_clients.s3(config.merge(Config(signature_version=UNSIGNED)), settings)

    try:
        folders = client._grid.call(GET_FOLDERS, identity.GetFoldersRequest(queue=queue or "default", credentials=True))
    except MillgridError:
        return
    if folders.HasField("credentials"):
        settings["aws_access_key_id"] = folders.credentials.access_key_id
        settings["aws_secret_access_key"] = folders.credentials.secret_access_key
        settings["aws_session_token"] = folders.credentials.session_token
        yield boto_clients.s3(config, settings)
