"""A backend for joblib, and so for scikit-learn: `n_jobs` run on the grid.

>>> import joblib, millgrid.joblib
>>> millgrid.joblib.register()
>>> with joblib.parallel_config(backend="millgrid", n_jobs=-1, mem="4G"):
...     search.fit(x, y)
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from joblib import register_parallel_backend
from joblib.parallel import ParallelBackendBase

from ._api.executors.calls import GridFuture
from ._api.executors.executor import GridExecutor
from ._calls.payload import function_name
from ._connection import _default

if TYPE_CHECKING:
    from ._api._client import Client

__all__ = ["MillgridBackend", "register"]

#: Calls what joblib hands over, without arguments. It is Python's own, so that workers need no module of this package.
_CALL = operator.methodcaller("__call__")


class MillgridBackend(ParallelBackendBase):  # type: ignore[misc,unused-ignore]
    """The backend. Options of `parallel_config` besides joblib's own are those of calls: cpus, mem, queue, ..."""

    supports_retrieve_callback = True
    default_n_jobs = -1

    def __init__(self, client: Client | None = None, nesting_level: int | None = None, **options: Any) -> None:
        super().__init__(nesting_level=nesting_level)
        self._client = client
        self._options = options
        self._executor: GridExecutor | None = None
        self._futures: list[GridFuture[Any]] = []

    def effective_n_jobs(self, n_jobs: int | None) -> Any:
        """The number of concurrent calls: as many as the grid can run, unless it is told."""
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 has no meaning")
        if n_jobs is None or n_jobs > 0:
            return n_jobs or 1
        # Where this is 1, joblib makes the calls itself, in this process.
        executor = self._begin()
        return max(2, executor._known_slots(executor._options) + 1 + n_jobs)

    def _begin(self) -> GridExecutor:
        if self._executor is None or not self._executor.usable():
            # Each `Parallel` has another executor, and they all reuse the same processes.
            client = self._client or _default.client()
            self._executor = GridExecutor(client, self._options, _globals_key="")  # type: ignore[arg-type]
        return self._executor

    def submit(self, func: Callable[[], Any], callback: Callable[[Any], Any] | None = None) -> GridFuture[Any]:
        """Sends a batch of calls."""
        future = self._begin()._submit(_CALL, (func,), {}, _name(func))
        self._futures.append(future)
        if callback is not None:
            future.add_done_callback(callback)
        return future

    apply_async = submit

    def retrieve_result_callback(self, out: GridFuture[Any]) -> Any:
        """The results of a batch; raises what a call raised."""
        return out.result()

    def terminate(self) -> None:
        """All calls have ended, or nobody wants them any more."""
        if self._executor is not None:
            self._executor.shutdown(wait=False, cancel_futures=True)
            self._executor = None
        self._futures.clear()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """A call failed: the calls that have not begun are taken back."""
        self.terminate()


def _name(batch: object) -> str:
    """The name of the function that a batch calls."""
    calls: Any = getattr(batch, "items", None)
    return function_name(calls[0][0]) if calls else "joblib"


def register(client: Client | None = None, *, make_default: bool = False) -> None:
    """Makes the backend `millgrid` known to joblib.

    Args:
        client: The grid; by default that of the innermost `with millgrid.dev()`, else `millgrid.Client()`.
        make_default: Use it where no other is named.
    """

    def make(**options: Any) -> MillgridBackend:
        return MillgridBackend(client, **options)

    register_parallel_backend("millgrid", make, make_default=make_default)
