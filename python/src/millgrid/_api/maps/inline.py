"""Calls in this process, for users' own tests: as on the grid, pickled on the way there and back."""

from __future__ import annotations

import asyncio
import functools
import hashlib
import os
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from types import CoroutineType, SimpleNamespace
from typing import Any, NoReturn, TypeVar

from ..._calls import payload
from ..._calls.answers import classes, results
from ..._calls.parameters import Parameters
from ..._calls.values.stable import InitializerPickler
from ..._errors import MillgridError, RemoteTraceback, Unpicklable
from ..._worker import pickles
from ..executors.calls import GridFuture, inline_files_error

T = TypeVar("T")


class Initialized:
    """A function whose initializer runs in this process. It isn't copied, since it uses the globals that were set.

    The initializer runs again if its pickle has changed since the last call, as it would on the grid.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self.__qualname__ = payload.function_name(function)
        self._function = function
        self._initializer: Callable[[], object] = int
        #: The globals that the initializer has set, by their IDs.
        self._loaded: dict[int, object] = {}
        self._digest = b""

    def by(self, initializer: Callable[[], object]) -> Initialized:
        """The function with this initializer from now on."""
        self._initializer = initializer
        return self

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        if self._digest != _digest_of(self._initializer, self._loaded):
            self._initialize()
        try:
            return _awaited(self._function(*args, **kwargs))
        finally:
            self._digest = _digest_of(self._initializer, self._loaded)

    def _initialize(self) -> None:
        scope = getattr(getattr(self._initializer, "func", None), "__globals__", {})
        before = dict(scope)
        self._digest = b""
        _awaited(self._initializer())
        self._loaded = {id(value): value for name, value in scope.items() if before.get(name) is not value}


def _digest_of(initializer: Callable[[], object], loaded: dict[int, object]) -> bytes:
    """The hash of a pickle in which a loaded state, and whatever can't be pickled, counts by its identity."""

    class Pickler(InitializerPickler):
        def persistent_id(self, one: object) -> int | None:
            return id(one) if id(one) in loaded else None

        def reducer_override(self, one: Any) -> Any:
            try:
                reduced = super().reducer_override(one)
                if reduced is not NotImplemented or callable(one):
                    return reduced
                reduce = self.dispatch_table.get(type(one))
                return reduce(one) if reduce else one.__reduce_ex__(5)
            except Exception:
                return int, (id(one),)

    digest = hashlib.sha256()
    file = SimpleNamespace(write=lambda data: digest.update(data.raw() if hasattr(data, "raw") else data))
    try:
        Pickler(file, 5).dump(initializer)
    except Exception:
        # Without a comparison, the initializer runs each time.
        return os.urandom(8)
    return digest.digest()


def _awaited(value: Any) -> Any:
    if not isinstance(value, CoroutineType):
        return value
    # This thread may have a running loop already.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, value).result()


def copies_of(function: Callable[..., Any]) -> Callable[[], Callable[..., Any]]:
    """Makes copies of the function as it is now. Each raises `Unpicklable` if that can't be pickled."""
    if isinstance(function, Initialized):
        return lambda: function
    try:
        return functools.partial(classes.loads, payload.pickled_function(function))
    except MillgridError as error:
        return functools.partial(_raise, error)


def _raise(error: MillgridError) -> NoReturn:
    raise error


def outcome(
    function: Callable[..., Any],
    args: Iterable[Any],
    kwargs: dict[str, Any],
    new_copy: Callable[[], Callable[..., Any]] | None = None,
) -> results.Outcome:
    """Calls a copy of the function with copies of the arguments; a copy of the outcome. A map passes `copies_of`."""
    name = payload.function_name(function)
    try:
        copy = (new_copy or copies_of(function))()
        sent = payload.pickled(tuple(args), kwargs, name)
        own_args, own_kwargs = classes.loads(sent.data, buffers=sent.buffers)
    except MillgridError as error:
        return results.Outcome(error=error)
    try:
        value = _awaited(copy(*own_args, **own_kwargs))
    except KeyboardInterrupt:
        raise  # Ctrl-C is meant for this process, and is no result of the call.
    except BaseException as error:
        import traceback

        error.__cause__ = RemoteTraceback(traceback.format_exc())
        return results.Outcome(error=error)
    try:
        return results.Outcome(classes.loads(pickles.dumps(value, None)))
    except Exception as error:
        return results.Outcome(error=Unpicklable(f"the result of `{name}` can't be pickled: {error}"))


def inline_future(function: Callable[..., T], args: Iterable[Any], kwargs: dict[str, Any]) -> GridFuture[T]:
    """A future that is done."""
    future: GridFuture[T] = GridFuture()
    future.set_running_or_notify_cancel()
    made = outcome(function, args, kwargs)
    if made.error is not None:
        future.set_exception(made.error)
    else:
        future.set_result(made.value)
    return future


class InlineExecutor(Executor):
    """An executor without a grid: each call is made when it is submitted."""

    def __init__(self) -> None:
        self._shutdown = False

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> GridFuture[T]:
        """Makes the call."""
        if self._shutdown:
            raise RuntimeError("cannot schedule new futures after shutdown")
        return inline_future(fn, args, kwargs)

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[T]:
        """Makes the calls, all with the function as it is now."""
        if self._shutdown:
            raise RuntimeError("cannot schedule new futures after shutdown")
        new_copy = copies_of(fn)
        outcomes = [outcome(fn, args, {}, new_copy) for args in zip(*iterables)]
        return (one.get() for one in outcomes)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Takes no more calls."""
        self._shutdown = True


class InlineCalls:
    """Stands for an array job of calls; all calls have ended once this object exists."""

    def __init__(
        self, function: Callable[..., Any], calls: Iterable[tuple[tuple[Any, ...], dict[str, Any]]]
    ) -> None:
        parameters = Parameters(function._function if isinstance(function, Initialized) else function)
        new_copy = copies_of(function)
        self._rows, self._outcomes = [], []
        for args, kwargs in calls:
            self._rows.append({f"row.{name}": value for name, value in parameters.row(args, kwargs).items()})
            self._outcomes.append(outcome(function, args, kwargs, new_copy))
        self.id = 0
        self.task_count = len(self._outcomes)

    @property
    def state(self) -> str:
        """`succeeded`, or `failed` if a call raised."""
        return "failed" if any(one.error is not None for one in self._outcomes) else "succeeded"

    def wait(self, timeout: float | None = None) -> InlineCalls:
        """There is nothing to wait for."""
        return self

    def progress(self, **_: Any) -> InlineCalls:
        """There is nothing to show."""
        return self

    def fetch(self, *_: Any, **__: Any) -> NoReturn:
        """There is nothing to download."""
        raise inline_files_error()

    def __iter__(self) -> Iterator[Any]:
        """The calls' return values; raises what a call raised where it stands."""
        return (one.get() for one in self._outcomes)

    def as_completed(
        self, timeout: float | None = None, *, return_exceptions: bool = False
    ) -> Iterator[tuple[int, Any]]:
        """The calls' return values, with their numbers."""
        for number, one in enumerate(self._outcomes):
            yield number, one.error if one.error is not None and return_exceptions else one.get()

    def table(self, timeout: float | None = None, *, wait: bool = True) -> list[dict[str, Any]]:
        """A record for each call."""
        from ..jobs._table import records_of_calls

        return records_of_calls(list(zip(self._rows, self._outcomes)))

    def outcomes(self, timeout: float | None = None) -> list[results.Outcome]:
        """Each call's return value or exception."""
        return list(self._outcomes)

    def results(self, timeout: float | None = None) -> list[Any]:
        """The calls' return values; raises what the first that failed raised."""
        return [one.get() for one in self._outcomes]

    def successful(self, timeout: float | None = None) -> list[Any]:
        """The return values of the successful calls."""
        return [one.value for one in self._outcomes if one.error is None]
