"""Gives an executor's calls their local files as they were at `submit` or `map`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ..._calls import own_inputs
from ..._calls.attachments import Attachments, checked
from ..._calls.call_setup import CallSetup
from ..._calls.local_files import Copies
from ..._calls.own_inputs import OwnInput
from ..._calls.placeholders import Placeholders
from ..._errors import InvalidArgument
from ..._ship.archives import Record
from ..._syntax._grammar import placeholders
from ..._transfer.pipeline import pipelined
from .calls import Call, Line
from .changes import COMMON_HINT, OWN_HINT, Changes, changed, mapped_files

if TYPE_CHECKING:
    from .._client import Client

#: The tries to upload files that change meanwhile.
MAX_TRIES = 5


class Files:
    """The local files of one executor."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.copies = Copies()
        self._changes = Changes()

    def take_own_inputs(
        self,
        call: Call,
        setup: CallSetup,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
    ) -> None:
        """Fixes the inputs that a call's arguments name. Raises `InvalidArgument` if that fails."""
        Placeholders(function, setup.sources).check(call.parameters or {}, args, kwargs)
        sources = [source for source in setup.own_sources if not _needs_index(source)]
        call.own_inputs = own_inputs.take(sources, setup.directory, 0, call.parameters, self.copies)

    def mark(self, call: Call, setup: CallSetup, *, is_uploaded: bool) -> None:
        """Gives a call a mark if some of its files are read later. With `is_uploaded`, those of the setup are not."""
        roots = [*(() if is_uploaded else setup.roots), *own_inputs.roots_of(call.own_inputs)]
        if roots or any(map(_needs_index, setup.own_sources)):
            call.mark = self._changes.mark(roots, None if is_uploaded else setup.project)

    def for_job(self, line: Line, calls: Sequence[Call]) -> Attachments | None:
        """The uploaded files for a job of these calls; none if their setup has left nothing to be read."""
        self._changes.begin_listing()
        if line.attachments is not None:
            with pipelined():
                line.attachments.renew()
            return line.attachments
        if not line.setup.roots:
            return None

        marks = {call.mark for call in calls if call.mark}
        watched = [(root, mark) for root in line.setup.roots for mark in marks]
        tries = 1
        while True:
            record = Record()
            try:
                attachments = Attachments(self._client, line.setup, checked(self._client, line.setup), record)
            except InvalidArgument:
                may_have_changed = changed(record.entries, watched) or mapped_files(record.entries, watched)
                if tries == MAX_TRIES or not may_have_changed:
                    raise
                tries += 1
            else:
                self._changes.warn(record.entries, watched, COMMON_HINT)
                return attachments

    def own_inputs_of(self, call: Call, setup: CallSetup, index: int) -> tuple[OwnInput, ...]:
        """All own inputs of a call that has got its index. Those that depend on it weren't copied at its submit."""
        sources = list(filter(_needs_index, setup.own_sources))
        if not sources:
            return call.own_inputs
        return (*call.own_inputs, *own_inputs.take(sources, setup.directory, index, call.parameters, Copies(0)))

    def warn_of_own_inputs(self, record: Record, calls: Sequence[Call], inputs: Sequence[Sequence[OwnInput]]) -> None:
        """Warns of the uploaded inputs of single calls that have changed since their submits."""
        pairs = zip(calls, inputs, strict=True)
        watched = [(root, call.mark) for call, own in pairs if call.mark for root in own_inputs.roots_of(own)]
        self._changes.warn(record.entries, watched, OWN_HINT)


def _needs_index(source: str) -> bool:
    """A call has no index before it is sent."""
    return "index" in placeholders(source)
