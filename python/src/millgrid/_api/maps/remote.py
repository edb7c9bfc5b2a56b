"""`@millgrid.remote`: a function that stays one, and can be called on the grid."""

from __future__ import annotations

import functools
import os
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar, cast, overload

from ..._base._warnings import warn
from ..._calls import payload, reuse, s3_access
from ..._calls.answers import results as answers
from ..._calls.call_setup import CallSetup
from ..._calls.job_spec import TaskShape, make_spec
from ..._calls.options import keep_iterators
from ..._calls.payload import CallOptions, Pickled, function_name
from ..._calls.processes import bound_initializer
from ..._calls.unsent_files import UnsentFiles
from ..._calls.values.packing import Packer
from ..._connection import _default
from ..._errors import InvalidArgument
from ..._syntax import _sweeps
from ..._syntax._grammar import refuse
from ..._transfer.patience import patiently
from ..._worker.pickles import dumps_by_value
from ..executors.calls import GridFuture
from ..executors.executor import GridExecutor
from ..jobs._jobs import Job
from . import columns
from .array_tasks import ArrayTasks
from .inline import Initialized, InlineCalls, inline_future

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from ..._base._wire import jobs
    from .._client import Client

P = ParamSpec("P")
T = TypeVar("T")


class Calls(Job, Generic[T]):
    """One array job of calls; task N has the calls from N x `chunksize` on."""

    def results(self, timeout: float | None = None) -> list[T]:
        """The calls' return values, in their order; waits for them.

        Args:
            timeout: Seconds to wait in all; none: for ever.
        Raises:
            Whatever the first call that failed raised, as itself, with the remote traceback as its cause.
            WaitTimeout: Time ran out; the job goes on.
        """
        values: list[T] = super().results(timeout)
        return values

    def __iter__(self) -> Iterator[T]:
        """The calls' return values, in their order, each as soon as it and those before it have ended.

        Raises:
            Whatever a call raised, where it stands.
        """
        early: dict[int, list[answers.Outcome]] = {}
        following = 0
        for ended in answers.as_they_come(self._client, self):
            early[ended.index] = ended.outcomes
            while following in early:
                for outcome in early.pop(following):
                    yield outcome.get()
                following += 1

    def as_completed(
        self, timeout: float | None = None, *, return_exceptions: bool = False
    ) -> Iterator[tuple[int, T]]:
        """The calls' return values as they end, each with its number; see `Job.as_completed`."""
        return super().as_completed(timeout, return_exceptions=return_exceptions)

    def successful(self, timeout: float | None = None) -> list[T]:
        """The return values of the successful calls, in their order; waits for all."""
        return super().successful(timeout)

    def __reduce__(self) -> tuple[object, ...]:
        return (_reattach, (self.id,))


def _reattach(job_id: int) -> Calls[Any]:
    """Unpickles a job of calls, on the grid that this process is set up for."""
    return Calls(_default.new_client(), job_id)


class RemoteFunction(Generic[P, T]):
    """A function, and its twin on the grid. Made by `remote`."""

    def __init__(self, function: Callable[P, T], client: Client | None, options: CallOptions) -> None:
        functools.update_wrapper(self, function)
        self.__name__ = function_name(function)
        self.function = function
        keep_iterators(options)
        self.options = options
        self._client = client
        self._lock = threading.Lock()
        self._executors: dict[int, GridExecutor] = {}
        self._globals_key = os.urandom(8).hex()
        self._initialized = Initialized(function)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        """Calls the function here."""
        return self.function(*args, **kwargs)

    def __reduce__(self) -> str | tuple[object, ...]:
        return self._reduce_with_pickler(None)

    def _reduce_with_pickler(self, pickler: Any) -> str | tuple[object, ...]:
        if isinstance(self.function, functools.partial):
            return (_restorer(), (self.function, dumps_by_value(self.options, pickler=pickler)))
        name = self.function.__qualname__
        module = sys.modules.get(self.function.__module__)
        if self.function.__module__ != "__main__" and getattr(module, name, None) is self:
            return name  # A name that can be imported.
        if self.function.__module__ == "__main__":
            return (_restorer(), (self.function, dumps_by_value(self.options, pickler=pickler)))
        return (RemoteFunction, (self.function, None, self.options))

    def _inline(self) -> Callable[..., T]:
        initializer = bound_initializer(self.options)
        return self._initialized.by(initializer) if initializer else self.function

    def __repr__(self) -> str:
        return f"<remote {function_name(self.function)}>"

    def with_options(self, **options: Unpack[CallOptions]) -> RemoteFunction[P, T]:
        """The same function, with these options in addition to its own or in place of them."""
        return self._variant(self.function, cast(CallOptions, {**self.options, **options}))

    def partial(self, /, *args: Any, **kwargs: Any) -> RemoteFunction[..., T]:
        """The same function with these arguments in every call, as with `functools.partial`."""
        function: Callable[..., T] = self.function
        return self._variant(functools.partial(function, *args, **kwargs), self.options)

    def _variant(self, function: Callable[..., T], options: CallOptions) -> RemoteFunction[Any, T]:
        """A remote function whose submits may use this one's processes."""
        variant = RemoteFunction(function, self._client, options)
        variant._globals_key = self._globals_key
        return variant

    def submit(self, *args: P.args, **kwargs: P.kwargs) -> GridFuture[T]:
        """Calls the function on the grid; a `concurrent.futures.Future` of its result.

        Each `submit` reads the options and the initializer as they are then.

        Raises:
            Unpicklable: The arguments can't be sent.
        """
        if _default.is_inline():
            return inline_future(self._inline(), args, kwargs)
        return self._executor()._submit(self.function, args, kwargs, function_name(self.function), self.options)

    def map(
        self,
        *iterables: Iterable[Any],
        product: bool = False,
        max_running: int | None = None,
        chunksize: int = 1,
        **named: Iterable[Any],
    ) -> Calls[T]:
        """Calls the function for each of the arguments, as one array job: one task for each call.

        Args:
            iterables: Of positional arguments.
            named: Of keyword arguments. Pass constants with `partial`.
            product: Every combination, the first varying slowest; otherwise one of each, as long as all have some.
            max_running: Tasks that may run at once.
            chunksize: Calls in one task; always one with `outputs`.
        Raises:
            InvalidArgument: There is no call.
        """
        return self._array(columns.calls(iterables, named, product=product), max_running, chunksize)

    def starmap(
        self, arguments: Iterable[Iterable[Any]], *, max_running: int | None = None, chunksize: int = 1
    ) -> Calls[T]:
        """As `map`, with all positional arguments of a call in one."""
        return self._array(((tuple(args), {}) for args in arguments), max_running, chunksize)

    def _array(
        self, calls: Iterator[tuple[tuple[Any, ...], dict[str, Any]]], max_running: int | None, chunksize: int
    ) -> Calls[T]:
        if chunksize < 1:
            raise refuse("chunksize", f"{chunksize} is below 1")
        if chunksize > 1 and self.options.get("outputs"):
            warn("`chunksize` is ignored: with `outputs`, each call is a task of its own")
            chunksize = 1
        if _default.is_inline():
            return cast("Calls[T]", InlineCalls(self._inline(), calls))
        client = self._client or _default.client()
        options: CallOptions = {**self.options}
        if max_running is not None:
            options.pop("max_workers", None)
            options["max_running"] = max_running
        name = function_name(self.function)
        setup = CallSetup.of(client, options)
        spec = make_spec(client, self.function, setup, TaskShape(chunks=chunksize > 1))
        self._add_calls(client, setup, spec, calls, chunksize, name)
        if options.get("outputs"):
            _sweeps.warn_of_mistakes(spec, ())
        with patiently():
            s3_access.drop_result_output(client, spec)
            job = client._submit(spec)
        submitted: Calls[T] = Calls(client, job.id, job._known)
        if options.get("stream_output"):
            submitted._start_stream(name)
        return submitted

    def _add_calls(
        self,
        client: Client,
        setup: CallSetup,
        spec: jobs.JobSpec,
        calls: Iterator[tuple[tuple[Any, ...], dict[str, Any]]],
        chunksize: int,
        name: str,
    ) -> None:
        """Makes a task of each chunk of calls."""
        unsent_files = UnsentFiles()
        shared = reuse.shared_of(client, setup.options.given)
        pickler = reuse.pickler_of(setup.options.given)

        def pickled(args: tuple[Any, ...], kwargs: Mapping[str, Any], packer: Packer) -> Pickled:
            unsent_files.check(setup, self.function, args, kwargs)
            return payload.pickled(args, kwargs, name, packer)

        tasks = ArrayTasks(client, setup, self.function)
        tasks.take(calls, chunksize, lambda: Packer(shared, pickler=pickler), pickled)
        tasks.placeholders.finish()
        if not tasks.counts:
            message = f"there is no item to call `{name}` with, and a job needs at least one"
            raise InvalidArgument(message, hint="skip the map when the list is empty", field="rows", reason="USAGE")

        tasks.add_to(spec)

    def _executor(self) -> GridExecutor:
        client = self._client or _default.client()
        with self._lock:
            executor = self._executors.get(id(client))
            if executor is None or not executor.usable():
                if executor is not None and executor._pid == os.getpid():
                    executor.shutdown(wait=False)
                executor = self._executors[id(client)] = GridExecutor(client, self.options, _globals_key=self._globals_key)
            return executor


def _restorer() -> Callable[[Callable[..., Any], bytes], Callable[..., Any]]:
    """Unpickles a remote function of a script. It is pickled by value, so it also works where millgrid is missing."""

    def restore(function: Callable[..., Any], options: bytes) -> Callable[..., Any]:
        import importlib
        import pickle

        try:
            remote_function = importlib.import_module("millgrid").RemoteFunction
        except ImportError:
            return function
        restored: Callable[..., Any] = remote_function(function, None, pickle.loads(options))
        return restored

    restore.__module__ = "__main__"
    return restore


@overload
def remote(function: Callable[P, T], /) -> RemoteFunction[P, T]: ...
@overload
def remote(
    *, client: Client | None = None, **options: Unpack[CallOptions]
) -> Callable[[Callable[P, T]], RemoteFunction[P, T]]: ...
def remote(
    function: Callable[..., Any] | None = None, /, *, client: Client | None = None, **options: Unpack[CallOptions]
) -> Any:
    """Makes a function callable on the grid; it stays a plain function.

    Args:
        client: The grid; by default that of the innermost `with millgrid.dev()`, else `millgrid.Client()`.
        options: What each call needs, see `CallOptions`.

    >>> @millgrid.remote(cpus=2, mem="4G")
    ... def train(lr: float, *, depth: int = 3) -> float: ...
    >>> train.submit(0.1, depth=4).result()
    """
    if function is not None:
        return RemoteFunction(function, client, options)
    return lambda decorated: RemoteFunction(decorated, client, options)
