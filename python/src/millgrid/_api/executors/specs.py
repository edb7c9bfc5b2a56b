"""A cache of one executor's job specs, by the values that they are made from."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from ..._base import upload_clock
from ..._base._wire import jobs
from ..._calls.attachments import Attachments
from ..._calls.call_setup import CallSetup
from ..._calls.job_spec import TaskShape, make_spec
from ..._calls.payload import Snapshot
from ..._calls.processes import tell_reload
from .calls import Line

if TYPE_CHECKING:
    from .._client import Client

#: The lifetime of a cached spec: it depends on what the grid's workers said, and on files that it stores.
KEPT_SECONDS = 60.0
#: Most jobs that are kept.
KEPT = 16


class Specs:
    """Makes jobs of functions, but for their rows. Not safe to use from several threads."""

    def __init__(self, client: Client, executor: str, globals_key: str | None) -> None:
        """Executors with one `globals_key` share their globals, and those of maps if they have an initializer.
        None: this one has its own. Empty: as for a map."""
        self._client = client
        self._executor = executor
        self._globals_key = globals_key
        #: Whether a process has reported a loaded state.
        self.has_state = False
        #: The group of the latest job's processes, and their initializer.
        self._group = ""
        self._initializer: Snapshot | None = None
        self._kept: dict[tuple[Snapshot, CallSetup, str, TaskShape, int], tuple[float, jobs.JobSpec]] = {}

    def make(self, line: Line, shape: TaskShape, attachments: Attachments | None) -> jobs.JobSpec:
        """A job for calls of this line; the caller's own.

        Args:
            attachments: The uploaded files, if the line's setup has roots. It then doesn't decide the spec alone.
        """
        # A task compares its modules' versions with those that are loaded here.
        key = (line.function, line.setup, line.name, shape, len(sys.modules))
        until, kept = self._kept.get(key, (0.0, jobs.JobSpec()))
        now = upload_clock.now()
        if now >= until:
            executor = self._key_of_processes(line.setup)
            kept = make_spec(
                self._client, line.function, line.setup, shape, name=line.name, executor=executor, attachments=attachments
            )
            if attachments is None:
                if len(self._kept) >= KEPT:
                    self._kept.clear()
                self._kept[key] = (now + KEPT_SECONDS, kept)

        self._note_group(line, kept.fork_server.group)
        spec = jobs.JobSpec()
        spec.CopyFrom(kept)
        return spec

    def _key_of_processes(self, setup: CallSetup) -> str:
        if self._globals_key is None:
            return self._executor
        return "" if setup.initializer else self._globals_key

    def _note_group(self, line: Line, group: str) -> None:
        """Warns if a loaded state is lost, because this job needs other processes than the last."""
        if self.has_state and group != self._group:
            if line.setup.initializer == self._initializer:
                reason = "a shipped file, an input, an option or `sys.path` has changed; write results outside the project"
            else:
                reason = "the initializer, its arguments or a global that it uses has changed"
            tell_reload(self._client, line.name, reason)
        self._group, self._initializer = group, line.setup.initializer
