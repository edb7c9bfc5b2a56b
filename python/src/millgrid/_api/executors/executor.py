"""A `concurrent.futures.Executor` whose calls run on the grid.

Calls wait here only until the next submit is under way: what has gathered meanwhile becomes one array job. How many
calls a task has follows from how long they take: the first few of a function are sent alone, and the others when it is
known. A task's answers are read when the grid has recorded its end, so that what a future returns is what the grid
says, whatever leader or worker was lost on the way.
"""

from __future__ import annotations

import contextlib
import contextvars
import itertools
import operator
import os
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor
from dataclasses import replace
from html import escape
from types import TracebackType
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, cast

from ..._base._notice import logger
from ..._base._warnings import warn
from ..._base.dropping import when_dropped
from ..._calls import payload, reuse
from ..._calls.answers import results
from ..._calls.answers.items import name_item
from ..._calls.answers.parts import LABEL
from ..._calls.arguments import file_of
from ..._calls.attachments import Attachments, checked
from ..._calls.call_setup import CallSetup
from ..._calls.options import FixedOptions
from ..._calls.parameters import Parameters
from ..._calls.payload import CallOptions, Pickled, Snapshot, function_name
from ..._calls.processes import bound_initializer
from ..._calls.unsent_files import UnsentFiles
from ..._calls.values.packing import Packer
from ..._errors import MillgridError
from ..._ship._files import MAX_LOCAL_FILE_BYTES, placeholders_in
from ..._ship.environments.project import with_one_fresh_build
from ..._transfer.patience import patiently
from ..._transfer.threads import is_interrupted, was_ended_by_interrupt
from .calls import Call, GridFuture, settle
from .ledger import _SETTLING
from .sender import Sender
from .snapshots import LARGE_FUNCTION_BYTES, Snapshots

if TYPE_CHECKING:
    from .._client import Client

P = ParamSpec("P")
T = TypeVar("T")

#: Calls of one `map` that are on their way at once, unless its caller says otherwise.
WINDOW = 20_000
#: An input of known length is submitted whole, up to this length and size. A future takes about 2 KB more.
MAX_WHOLE, MAX_WHOLE_BYTES = 1_000_000, 1 << 30

#: Python 3.12 starts no thread any more once a program has reached its end. There, the watch of an executor's jobs
#: begins before its first call is sent, which waits for it so long.
EARLY_SECONDS = 1.0 if sys.version_info[:2] == (3, 12) else 0.0

#: All executors of this process, which doesn't exit before their calls have ended.
_EXECUTORS: weakref.WeakSet[GridExecutor] = weakref.WeakSet()


class GridExecutor(Sender, Executor):
    """An executor whose calls run on the grid, made by `Client.executor`. Safe to use from any thread.

    If you drop it without `shutdown`, its calls go on, and its threads end after the last of them.
    """

    def __init__(self, client: Client, options: CallOptions, *, _globals_key: str | None = None) -> None:
        twin = object.__new__(type(self))
        # The dictionary must be a new one: Python 3.13 collects the values of an object's own even if another shares it.
        self.__dict__ = twin.__dict__ = {}
        #: A second object with the same attributes. Threads and futures hold only that, so this one can be collected.
        self._twin = twin
        super().__init__(client, _globals_key)
        self._snapshots = Snapshots()
        self._initializers = Snapshots()
        self._unsent_files = UnsentFiles()
        #: The options that `_read_options` has checked last.
        self._checked: FixedOptions | None = None
        self._options, self._initializer = self._read_options(options)
        self._numbers = itertools.count()
        #: The function of each `map` whose default window has held back a part of its input.
        self._unread: dict[object, str] = {}
        self._pid = os.getpid()
        when_dropped(self, self._twin._retire)
        self._watch.on_stop = self._twin._wake_dispatcher
        _EXECUTORS.add(self._twin)

    def __repr__(self) -> str:
        return f"<GridExecutor of {self._client!r}: {len(self._open_calls)} calls on their way>"

    def _repr_html_(self) -> str:
        with self._changed:
            running = sum(call.task is not None and call.task.running for call in self._open_calls)
            waiting = len(self._open_calls) - running
        shut = ", shut down" if self._shutdown else ""
        options = escape(", ".join(f"{name}={value!r}" for name, value in self._options.given.items()))
        return f"<b>millgrid executor</b>({options}){shut}: {waiting} calls waiting, {running} running"

    # The interface of `concurrent.futures.Executor`

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> GridFuture[T]:
        """Sends a call to the grid; returns its future.

        Raises:
            RuntimeError: The executor was shut down.
            Unpicklable: The arguments can't be sent.
        """
        return self._submit(fn, args, kwargs, function_name(fn))

    def _submit(
        self,
        fn: Callable[..., T],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        name: str,
        options: CallOptions | None = None,
    ) -> GridFuture[T]:
        """As `submit`, under another name: the function may only stand for the one that people know.

        Args:
            options: Those of a remote function, in place of the executor's own.
        """
        fixed, initializer = (self._options, self._initializer) if options is None else self._read_options(options)
        call = self._call(fixed, name, args, kwargs)
        try:
            snapshot = self._snapshot(fixed, fn)
            setup = self._setup(fixed, initializer)
        except MillgridError as error:
            return _failed([call], error)[0]

        is_batched = not (fixed.has_own_files or fixed.reuses)
        if not (is_batched and fixed.is_self_contained):
            self._take_files(call, setup, fn, args, kwargs, is_uploaded=False)
        if is_batched:
            snapshot = self._snapshots.batchable(snapshot, call)
        mark = call.mark
        future = self._enqueue(snapshot, setup, 0, [call], name)[0]
        if mark:
            mark.wait()
        return future

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int | None = None,
        buffersize: int | None = None,
    ) -> Iterator[T]:
        """Calls for each of the arguments; their results in order, as they come.

        All calls get the project and the common local inputs as they are now: `map` uploads them before it returns.

        Args:
            timeout: Seconds from now on, after which `next` raises `TimeoutError`.
            chunksize: Calls in a task; by default as many as take about a second, and always one with `outputs` or
                an input with placeholders.
            buffersize: Calls on their way at once. The iterables are read no further ahead, so that they may be
                longer than memory, or endless; by default all of an input with a length of up to a million, else 20,000.
        """
        if chunksize is not None and chunksize < 1:
            raise ValueError("chunksize must be >= 1")
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer or None")
        if buffersize is not None and buffersize < 1:
            raise ValueError("buffersize must be >= 1")
        self._alive()
        deadline = None if timeout is None else time.monotonic() + timeout
        arguments = zip(*iterables)
        window = buffersize or WINDOW
        length, size = 0 if buffersize else _whole_length(iterables), 0
        common: tuple[Snapshot, CallSetup, Attachments | None] | MillgridError
        try:
            common = self._common_part(fn)
        except MillgridError as error:
            common = error
        key = object()
        name = function_name(fn)

        def take(args: tuple[Any, ...]) -> Call:
            call = self._call(self._options, name, args, {})
            if not isinstance(common, MillgridError):
                self._take_files(call, common[1], fn, args, {}, is_uploaded=True)
            if call.mark:
                call.mark.wait()
            return call

        def submit_next(count: int) -> list[GridFuture[T]]:
            nonlocal size
            calls = list(map(take, itertools.islice(arguments, count)))
            size += sum(len(call.arguments) for call in calls)
            if len(calls) == count and not buffersize:
                self._unread[key] = name
            else:
                self._unread.pop(key, None)
            if isinstance(common, MillgridError):
                return _failed(calls, common)
            snapshot, setup, attachments = common
            return self._enqueue(snapshot, setup, chunksize or 0, calls, snapshot.name, attachments)

        waiting = deque(submit_next(window))
        while key in self._unread and len(waiting) <= length and size < MAX_WHOLE_BYTES:
            waiting.extend(submit_next(window))
        return self._results(key, submit_next, waiting, window, deadline, name)

    def _results(
        self,
        key: object,
        submit_next: Callable[[int], list[GridFuture[T]]],
        waiting: deque[GridFuture[T]],
        window: int,
        deadline: float | None,
        name: str,
    ) -> Iterator[T]:
        number = 0
        refill_at = window - max(1, window // 2)
        try:
            while waiting:
                future = waiting.popleft()
                if future.exception(None if deadline is None else max(0.0, deadline - time.monotonic())) is not None:
                    name_item(cast(BaseException, future.exception()), f"item {number}", name)
                yield future.result()
                number += 1
                del future
                # After a shutdown, further input raises, but only once the submitted calls have been read.
                if len(waiting) <= refill_at and not (self._shutdown and waiting):
                    waiting.extend(submit_next(window - len(waiting)))
                    if len(waiting) < window:
                        refill_at = -1  # The input has ended.
        finally:
            self._unread.pop(key, None)
            if waiting:
                # Nobody reads these results any more. This may be any thread, which happened to collect the iterator:
                # the calls are taken back on another one.
                self._elsewhere(self._take_back, [future._call for future in waiting if future._call is not None])

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Waits for all calls; after Ctrl-C for those that have begun alone, and after another one for none."""
        interrupted = kind is not None and issubclass(kind, KeyboardInterrupt)
        if interrupted:
            self._tell_interrupt("cancelling the calls that haven't started, and waiting for the others")
        self.shutdown(cancel_futures=interrupted)

    def _tell_interrupt(self, action: str) -> None:
        """Says what happens after the first Ctrl-C, if there are calls that it affects."""
        with self._changed:
            running = sum(call.future.running() for call in self._open_calls)
            if not self._open_calls:
                return
        logger.warning("millgrid: %s (%d running); press Ctrl-C again to leave them running", action, running)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Takes no more calls. With `wait`, returns when all have ended.

        Args:
            cancel_futures: Calls that have not begun are cancelled.
        Raises:
            RuntimeError: It would wait for the callback that it was called from.
        """
        if is_interrupted():
            self._stop_transfers(waits=wait)
        with self._changed:
            self._shutdown = True
            calls = list(self._open_calls)
            self._notify()
        try:
            if cancel_futures:
                self._unread.clear()
                _aside(self._take_back, calls)
            self._warn_of_unread()
            if wait:
                self._wait()
        except KeyboardInterrupt:
            self._leave()
            raise

    def _warn_of_unread(self) -> None:
        unread, self._unread = self._unread, {}
        for name in list(unread.values()):
            logger.warning(
                "millgrid: the executor ends before `map` of `%s` has read all of its input, and the remaining calls "
                "never run; read the results inside the `with` block, or pass a `buffersize` above the input's length",
                name,
            )

    def _wait(self) -> None:
        """Waits for the end of all calls and threads."""
        if getattr(_SETTLING, "executor", None) is self._twin:
            raise RuntimeError("shutdown(wait=True) in a callback would wait for itself; pass wait=False")
        self._drain()
        if (dispatcher := self._dispatcher) is not None and dispatcher is not threading.current_thread():
            dispatcher.join()
        self._readers.shutdown()

    def _leave(self) -> None:
        """Abandons the calls, so that not even the program's exit waits for them."""
        _EXECUTORS.discard(self._twin)
        self._stop_transfers(waits=False)
        with self._changed:
            # Calls that are being taken back end soon.
            count = sum(not call.future.done() and not call.dropped for call in self._open_calls)
        if count:
            calls = "1 call goes" if count == 1 else f"{count} calls go"
            listing = f"`client.jobs(labels={{{LABEL!r}: {self.id!r}}})` or `millgrid ls --label {LABEL}={self.id}`"
            logger.warning("millgrid: %s on; %s lists their jobs", calls, listing)

    def usable(self) -> bool:
        """Whether the executor takes calls in this process."""
        is_spent = self._has_given_up() and all(call.future.done() for call in self._open_calls.copy())
        return not (self._shutdown or is_spent or self._broken) and self._pid == os.getpid()

    # Calls on their way to the grid

    def _alive(self) -> None:
        if self._broken is not None:
            raise self._broken
        if self._shutdown:
            raise RuntimeError("cannot schedule new futures after shutdown")
        if self._pid != os.getpid():
            raise RuntimeError("this executor was made before a fork; make another one in the child")

    def _read_options(self, options: CallOptions) -> tuple[FixedOptions, Snapshot | None]:
        """The options and the initializer as they are now. Wrong ones are told at once."""
        fixed = FixedOptions.of(with_one_fresh_build(options, self.id))
        latest = self._checked
        if latest is not None and latest.key == fixed.key:
            fixed = latest
        else:
            self._check(fixed)

        initializer = bound_initializer(options)
        return fixed, initializer and self._initializers.take(initializer, reuse.initializer_pickler_of(options))

    def _check(self, options: FixedOptions) -> None:
        spec = payload.check(self._client, options.given)
        if "index" in placeholders_in(options.given.get("inputs", {})):
            problem = "`{index}` in `inputs` doesn't count an executor's calls: it begins at 0 in each of its jobs"
            warn(f"{problem}; name an argument instead, as in `{{sample}}` or `{{row.index}}`")

        with self._changed:
            self._checked = options
            self._max_running, self._max_failures = spec.max_running, spec.max_failures
            self._has_work.notify()

    def _setup(self, options: FixedOptions, initializer: Snapshot | None) -> CallSetup:
        if initializer is not None and len(initializer.code) > MAX_LOCAL_FILE_BYTES:
            initializer = self._initializers.offload(initializer, reuse.shared_of(self._client, options.given))
        return CallSetup.take(self._client, options, initializer, self._files.copies)

    @patiently()
    def _common_part(self, fn: Callable[..., Any]) -> tuple[Snapshot, CallSetup, Attachments | None]:
        """What all calls of a map get, with the files uploaded that a `submit` leaves for later."""
        snapshot = self._snapshot(self._options, fn)
        if snapshot.stored or len(snapshot.code) > LARGE_FUNCTION_BYTES:
            snapshot = replace(snapshot, copies=False)
        setup = self._setup(self._options, self._initializer)
        return snapshot, setup, Attachments(self._client, setup, checked(self._client, setup)) if setup.roots else None

    def _call(self, options: FixedOptions, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Call:
        self._alive()
        future: GridFuture[Any] = GridFuture()
        shared = reuse.shared_of(self._client, options.given)
        packer = Packer(shared, pickler=options.pickler) if options.reuses else shared
        arguments: Pickled = payload.pickled(args, kwargs, name, packer)
        key, data = None, arguments.data
        if arguments.size > payload.INLINE_BYTES:
            key, data = file_of(shared, [arguments]), b""
        call = Call(future, data, key, arguments.shared, executor=self._twin, number=next(self._numbers))
        future._call = call
        return call

    def _take_files(
        self,
        call: Call,
        setup: CallSetup,
        fn: Callable[..., Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        *,
        is_uploaded: bool,
    ) -> None:
        """Fixes the files that a call's arguments name, and fails it if one can't be read. See `Files.mark`."""
        self._unsent_files.check(setup, fn, args, kwargs)
        if setup.options.has_own_files:
            call.parameters = Parameters(fn).row(args, kwargs)
            try:
                self._files.take_own_inputs(call, setup, fn, args, kwargs)
            except MillgridError as error:
                _failed([call], error)
        if setup.inputs or setup.code_roots:
            self._files.mark(call, setup, is_uploaded=is_uploaded)

    def _snapshot(self, options: FixedOptions, fn: Callable[..., Any]) -> Snapshot:
        """The function as it is now."""
        snapshot = self._snapshots.take(fn, options.pickler)
        if len(snapshot.code) <= MAX_LOCAL_FILE_BYTES:
            return snapshot
        return self._snapshots.offload(snapshot, reuse.shared_of(self._client, options.given))

    def _enqueue(
        self,
        fn: Snapshot,
        setup: CallSetup,
        chunk: int,
        calls: list[Call],
        name: str,
        attachments: Attachments | None = None,
    ) -> list[GridFuture[Any]]:
        futures = [call.future for call in calls]
        if not calls:
            return futures
        if setup.options.given.get("stream_output"):
            self._streams.context = contextvars.copy_context()
        if EARLY_SECONDS and self._dispatcher is None:
            # An error comes again when calls are sent, and is told to them then.
            with contextlib.suppress(MillgridError):
                self._watch.begin(EARLY_SECONDS)
        with self._changed:
            self._alive()
            line = self._line(fn, setup, chunk, name, attachments)
            if not line.calls:
                # Further calls don't make a line ready any sooner.
                self._has_work.notify()
            line.calls.extend(calls)
            self._open_calls.update(calls)
            if self._dispatcher is None:
                self._dispatcher = threading.Thread(target=self._twin._dispatch, name="millgrid-calls", daemon=True)
                self._dispatcher.start()
        return futures


def _failed(calls: list[Call], error: MillgridError) -> list[GridFuture[Any]]:
    for call in calls:
        settle(call.future, results.Outcome(error=error))
    return [call.future for call in calls]


def _whole_length(iterables: Iterable[Iterable[Any]]) -> int:
    """The length of an input that may be submitted whole, or else 0."""
    for iterable in iterables:
        with contextlib.suppress(OverflowError, NotImplementedError):
            if 0 < (length := operator.length_hint(iterable)) <= MAX_WHOLE:
                return length
    return 0


def _aside(work: Callable[..., None], *arguments: object) -> None:
    """Runs work that calls the grid on a thread that Ctrl-C can't interrupt, and waits for it.

    An interrupt in the middle of a call leaves the channel locked, and the program would never end.
    """
    thread = threading.Thread(target=work, args=arguments, name="millgrid-cancel")
    try:
        if threading.current_thread() is threading.main_thread():
            thread.start()
    except RuntimeError:
        pass  # The interpreter is going down and starts none.
    if thread.ident is None:
        work(*arguments)
    else:
        thread.join()


def _at_exit() -> None:
    """As for Python's own executors: the program exits when all pending calls have ended."""
    for executor in list(_EXECUTORS):
        if executor._pid != os.getpid():
            continue
        try:
            if was_ended_by_interrupt():
                executor._stop_transfers(waits=True)
                executor._tell_interrupt("waiting for all submitted calls before exiting")
            executor._warn_of_unread()
            executor._drain()
        except KeyboardInterrupt:
            for left in list(_EXECUTORS):
                left._leave()
            return


# This hook runs before that of `concurrent.futures.thread`, whose threads read the results.
threading._register_atexit(_at_exit)  # type: ignore[attr-defined]
