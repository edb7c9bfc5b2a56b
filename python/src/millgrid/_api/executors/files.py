"""Gives an executor's calls their local files as they were at `submit` or `map`."""

from __future__ import annotations

import hashlib
import os
import weakref
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from ..._base import system
from ..._calls.answers.results import Outcome
from ..._calls.attachments import Attachments
from ..._calls.job_spec import checked
from ..._calls.payload import CallOptions
from ..._calls.placeholders import Placeholders
from ..._calls.values.spool import Spool, Spooled
from ..._errors import InvalidArgument, MillgridError
from ..._ship._files import SmallFile, check_inputs, is_local, is_per_task, read_small
from ..._ship.archives import Record
from ..._ship.environments import env_files
from ..._ship.environments.project import Project
from ..._ship.task_files import TaskFiles
from ..._syntax._grammar import placeholders
from ..._transfer.patience import patiently
from ..._transfer.pipeline import pipelined
from .calls import Call, settle
from .changes import Changes, changed_since, pass_mark

if TYPE_CHECKING:
    from .._client import Client

#: The tries to upload files that change meanwhile.
MAX_TRIES = 5

#: A small file with its content, or the path of a large file or a directory.
Local = SmallFile | Path


@dataclass(frozen=True)
class Submitted:
    """The common files as a `submit` finds them. Calls with equal ones share jobs."""

    #: The current directory, to which the options' paths are relative.
    directory: str
    #: The local inputs, by their paths in the task's directory.
    inputs: tuple[tuple[str, Local], ...]
    #: Whether some files are left to be read when the job is made.
    is_partial: bool


#: The common files of a call: those of a `submit`, or the uploaded ones of a `map`.
Version = Submitted | Attachments


class Files:
    """The local files of one executor."""

    def __init__(self, client: Client, options: CallOptions, *, has_project: bool) -> None:
        self._client = client
        self._options = options
        self._has_project = has_project
        self._spool = Spool()
        self._contents: weakref.WeakValueDictionary[bytes, Spooled] = weakref.WeakValueDictionary()
        self.changes = Changes()

    @classmethod
    def of(cls, client: Client, options: CallOptions) -> Files | None:
        """`None` if the options name no local file."""
        project = Project.of(options)
        has_project = bool(project.directory or project.modules or project.is_built_by_worker)
        has_project = has_project or (project.env is not None and env_files.names_paths(project.env))

        sources = [source for _, source in check_inputs(options.get("inputs", {}))]
        has_inputs = any(is_local(source) or is_per_task(source) for source in sources)
        return cls(client, options, has_project=has_project) if has_project or has_inputs else None

    def for_submit(self) -> Submitted:
        """Reads the small inputs that all calls get. Raises `InvalidArgument` if that fails."""
        named = check_inputs(self._options.get("inputs", {}))
        inputs = tuple((path, self._read(Path(source).expanduser())) for path, source in named if is_local(source))
        is_partial = self._has_project or any(isinstance(local, Path) for _, local in inputs)
        return Submitted(os.getcwd(), inputs, is_partial)

    @patiently()
    def for_map(self) -> Version:
        """Like `for_submit`, and uploads all that it leaves out."""
        submitted = self.for_submit()
        return self._upload(submitted, Record()) if submitted.is_partial else submitted

    def read_own_inputs(
        self, call: Call, function: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> None:
        """Reads the small inputs that a call's arguments name. The call fails if that does."""
        sources = [source for _, source in check_inputs(self._options.get("inputs", {}))]
        # A call has no index before it is sent.
        own = TaskFiles(source for source in sources if "index" not in placeholders(source))
        try:
            Placeholders(function, self._options.get("inputs", {})).check(call.parameters or {}, args, kwargs)
            list(own.of_rows([call.parameters]))
            call.own_inputs = {name: self._read(path) for name, path in own.found.items()}
        except MillgridError as error:
            settle(call.future, Outcome(error=error))
            return

        if any(isinstance(local, Path) for local in call.own_inputs.values()):
            call.mark_ns = self.changes.mark()
            pass_mark(call.mark_ns)

    def for_job(self, version: Version, marks_ns: Sequence[int]) -> Attachments:
        """The uploaded files for a job whose calls have this version, and these marks of `Changes`."""
        self.changes.begin_listing()
        if isinstance(version, Attachments):
            with pipelined():
                version.renew()
            return version

        tries = 1
        while True:
            record = Record()
            try:
                attachments = self._upload(version, record)
            except InvalidArgument:
                if tries == MAX_TRIES or not (marks_ns and changed_since(record.entries, min(marks_ns))):
                    raise
                tries += 1
            else:
                self.warn_of_changes(record, marks_ns)
                return attachments

    def warn_of_changes(self, record: Record, marks_ns: Sequence[int]) -> None:
        """Warns of the uploaded files that have changed since one of the calls was submitted."""
        if marks_ns:
            self.changes.warn(record.entries, min(marks_ns))

    @pipelined()
    def _upload(self, submitted: Submitted, record: Record) -> Attachments:
        options, spec, project = checked(self._client, _located(self._options, submitted.directory))
        return Attachments(self._client, options, spec, project, dict(submitted.inputs), record)

    def _read(self, source: Path) -> Local:
        content = read_small(source)
        if content is None:
            return source.resolve()

        # Waiting calls may each have another version, which would fill the memory.
        digest = hashlib.sha256(content).digest()
        spooled = self._contents.get(digest) or self._contents.setdefault(digest, self._spool.add([content]))
        return SmallFile(digest, system.is_executable(source), source.absolute(), len(content), spooled.pieces)


def _located(options: CallOptions, directory: str) -> CallOptions:
    """The options with the paths that they had in this directory."""

    def located(value: Any) -> Any:
        return Path(directory, os.path.expanduser(value)) if isinstance(value, str | os.PathLike) else value

    changed: dict[str, Any] = dict(options)
    for name in changed.keys() & {"ship", "requirements", "conda"}:
        value = changed[name]
        changed[name] = list(map(located, value)) if isinstance(value, list | tuple) else located(value)
    return cast(CallOptions, changed)
