"""The state of an executor: its open calls and tasks, under one lock.

An executor is built in layers, each of which uses only those before it: `Ledger`, `Canceller`, `Receiver`, `Sender`,
and `GridExecutor`, which has the public methods.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from ..._base import system
from ..._base._wire import jobs, request_id
from ..._calls.answers import results
from ..._calls.answers.output import TaskStreams
from ..._calls.answers.parts import LABEL
from ..._calls.attachments import Attachments
from ..._calls.call_setup import CallSetup
from ..._calls.payload import Snapshot
from ..._following._group import Group
from ..._transfer.threads import Crew
from .calls import Call, Line, Task, settle
from .files import Files
from .snapshots import LARGE_FUNCTION_BYTES
from .specs import Specs

if TYPE_CHECKING:
    from .._client import Client

#: After Ctrl-C, the results of calls that were still running are given up once they stall for this long.
INTERRUPTED_STALL_SECONDS = 2.0

#: The attribute `executor` names the executor whose callbacks the present thread runs.
_SETTLING = threading.local()


class Ledger:
    """Keeps track of calls until their futures are settled."""

    def __init__(self, client: Client, globals_key: str | None) -> None:
        """`Specs` explains `globals_key`."""
        self._client = client
        lock = threading.RLock()
        self._changed = threading.Condition(lock)
        #: The dispatcher waits for this alone, so that the end of a call doesn't wake it for nothing.
        self._has_work = threading.Condition(lock)
        self._lines: dict[tuple[Snapshot, object, CallSetup, int, str, Attachments | None], Line] = {}
        #: The duration of a call by `Line.timing_key`, so that a changed global needs no new probes.
        self._seconds: dict[tuple[str, int, str], float] = {}
        self._open_calls: set[Call] = set()
        #: `max_running` and `max_failures` of the latest submit. They count the tasks of all jobs and setups.
        self._max_running = self._max_failures = 0
        self._open_tasks: set[Task] = set()
        self._failures = 0
        #: The error of all calls, once the initializer has failed without ever having returned.
        self._broken: BaseException | None = None
        #: The hashes of the first two initializers. Only a remote function can have several.
        self._initializer_hashes: set[int] = set()
        self._shutdown = False
        self._dispatcher: threading.Thread | None = None
        self._readers = ThreadPoolExecutor(results.readers_of(client), "millgrid-results")
        self._uploads = Crew()
        self._downloads = Crew()
        #: Until when it holds, the resources of a call, and how many such calls the grid can run at once.
        self._slots = (0.0, jobs.Resources(), 1)
        #: The label of the executor's jobs.
        self.id = request_id()[:16]
        self._watch = Group(client._hub, (LABEL, self.id))
        self._specs = Specs(client, self.id, globals_key)
        self._files = Files(client)
        self._streams = TaskStreams(client._grid)

    def _drain(self) -> None:
        """Waits until every call has ended."""
        with self._changed:
            system.wait(lambda seconds: self._changed.wait_for(lambda: not self._open_calls, seconds))

    def _stop_transfers(self, *, waits: bool) -> None:
        """For Ctrl-C at the executor's end: stops all uploads, and the downloads of the calls that have ended.

        Args:
            waits: The program waits for the other calls, so their downloads must not hold it up.
        """
        self._uploads.stop()
        self._downloads.stop()
        self._downloads = Crew(INTERRUPTED_STALL_SECONDS) if waits else Crew()

    def _stop_present_upload(self) -> None:
        """For Ctrl-C in an executor that lives on."""
        present, self._uploads = self._uploads, Crew()
        present.stop()

    def _task_of(self, call: Call, *, wait: bool) -> Task | None:
        """The task that a call was sent in; with `wait`, none only if the call has ended without being sent."""
        with self._changed:
            self._changed.wait_for(lambda: not wait or call.task is not None or call not in self._open_calls)
            return call.task

    def _line(self, fn: Snapshot, setup: CallSetup, chunk: int, name: str, attachments: Attachments | None) -> Line:
        options = setup.options
        # Chunks that depend on measured times would never match those of an earlier run.
        if options.has_own_files or (not chunk and (options.has_single_calls or options.reuses)):
            chunk = 1

        key = (fn, fn.closure, setup, chunk, name, attachments)
        line = self._lines.get(key)
        if line is None:
            if len(self._lines) > 256 or _holds_much(fn, setup):
                self._lines = {key: line for key, line in self._lines.items() if line.calls}
            line = self._lines[key] = Line(fn, setup, chunk, name, attachments)
            line.seconds = self._seconds.get(line.timing_key)
            if len(self._initializer_hashes) < 2:
                self._initializer_hashes.add(hash(setup.initializer))
        return line

    def _notify(self) -> None:
        """Wakes the threads that wait for a change, and the dispatcher if it may have work. Needs the lock."""
        self._changed.notify_all()
        if self._is_ending() or any(line.calls for line in self._lines.values()):
            self._has_work.notify()

    def _is_ending(self) -> bool:
        """Whether the threads end with the last open call: after a shutdown, or once the client is closed."""
        return self._shutdown or self._watch.is_stopped

    def _wake_dispatcher(self) -> None:
        with self._changed:
            self._has_work.notify()

    def _retire(self) -> None:
        """Shuts down an executor that nobody can submit to any more."""
        with self._changed:
            self._shutdown = True
            self._notify()

    def _settle(self, ended: list[tuple[Call, results.Outcome]]) -> None:
        """Sets the results of calls, and so runs their callbacks on this thread."""
        _SETTLING.executor = self
        try:
            for call, outcome in ended:
                settle(call.future, outcome)
        finally:
            _SETTLING.executor = None
            self._forget(call for call, _ in ended)

    def _forget(self, calls: Iterable[Call]) -> None:
        with self._changed:
            for call in calls:
                self._open_calls.discard(call)
                call.release()
            self._notify()

    def _settle_elsewhere(self, ended: list[tuple[Call, results.Outcome]]) -> None:
        """Callbacks may wait for calls that this thread is to send, or for news that it is to bring."""
        self._elsewhere(self._settle, ended)

    def _elsewhere(self, work: Callable[..., None], *arguments: object) -> None:
        """Runs slow work on a reader thread; on this thread if the interpreter is exiting and starts no more."""
        taken = threading.Lock()

        def once() -> None:
            if taken.acquire(blocking=False):
                work(*arguments)

        try:
            self._readers.submit(once)
        except RuntimeError:
            # The readers may have taken the work nevertheless: `once` does it a single time.
            once()

    def _fail(self, calls: list[Call], error: BaseException) -> None:
        with self._changed:
            for call in calls:
                call.sending = False
                if call.task is not None:
                    self._open_tasks.discard(call.task)
            self._notify()
        self._settle_elsewhere([(call, results.Outcome(error=error)) for call in calls])


def _holds_much(function: Snapshot, setup: CallSetup) -> bool:
    """Whether a line keeps files or a large pickle alive."""
    pickles = filter(None, (function, setup.initializer))
    return bool(setup.inputs or setup.code_roots) or any(
        one.stored or len(one.code) > LARGE_FUNCTION_BYTES for one in pickles
    )
