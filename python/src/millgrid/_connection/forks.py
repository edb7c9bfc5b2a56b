"""Keeps the child of a fork out of gRPC if the parent was inside it.

gRPC survives a fork only while no other thread uses it. Otherwise the child inherits half-changed state, and may abort
at its first call.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from typing import Any

from .._base import system
from .._errors import ConfigurationError

#: The longest time for which a fork waits for requests that are about to end.
_WAIT_SECONDS = 1.0
#: The time for which gRPC's thread may still clean up after a stream.
_SETTLING_SECONDS = 0.05
_POLL_SECONDS = 0.005

#: The requests and streams that are under way. The sets need no lock, which a child could inherit held.
_requests: set[object] = set()
_streams: set[Any] = set()
_stream_ended_at = 0.0
#: For each stream that may stay open without work, a test of whether it has none now.
_idle_tests: dict[Any, Callable[[], bool]] = {}

_is_unusable = False
#: The parent's objects, whose finalizers would call gRPC.
_inherited: list[object] = []


def is_usable() -> bool:
    """Whether this process may use gRPC."""
    return not _is_unusable


def check() -> None:
    """Raises `ConfigurationError` unless this process may use gRPC."""
    if _is_unusable:
        message = "this process was forked while Millgrid had calls or waits under way, so it can't reach a grid"
        hint = 'start it with `spawn`, as in `multiprocessing.get_context("spawn")`, or fork before you submit'
        raise ConfigurationError(message, hint=hint, reason="FORKED")


@contextlib.contextmanager
def inside_grpc() -> Iterator[None]:
    """Surrounds code that calls gRPC."""
    mark = object()
    _requests.add(mark)
    try:
        yield
    finally:
        _requests.discard(mark)


def add_stream(call: Any) -> None:
    """Counts a streaming call as under way until it ends. The caller is `inside_grpc`."""
    _streams.add(call)
    call.add_done_callback(_end_stream)


def _end_stream(call: Any) -> None:
    global _stream_ended_at
    _stream_ended_at = time.monotonic()
    _streams.discard(call)


def end_when_idle(call: Any, is_idle: Callable[[], bool]) -> None:
    """Lets a fork cancel a stream that nobody waits for. Its owner begins another when it needs one."""
    _idle_tests[call] = is_idle
    call.add_done_callback(lambda _: _idle_tests.pop(call, None))


def keep(inherited: object) -> None:
    """Keeps an object of the parent from being finalized in the child."""
    _inherited.append(inherited)


def _is_idle(call: Any) -> bool:
    test = _idle_tests.get(call)
    return test is not None and test()


def _is_quiet() -> bool:
    return not _requests and not _streams and time.monotonic() >= _stream_ended_at + _SETTLING_SECONDS


def _await_quiet() -> None:
    """Lets a fork right after a wait succeed. A stream in use wouldn't end in time, so it delays no fork."""
    deadline = time.monotonic() + _WAIT_SECONDS
    while not _is_unusable and not _is_quiet() and time.monotonic() < deadline:
        open_streams = [call for call in _streams.copy() if not call.done()]
        if not all(map(_is_idle, open_streams)):
            return

        for call in open_streams:
            call.cancel()
        time.sleep(_POLL_SECONDS)


def _review_in_child() -> None:
    global _is_unusable
    _is_unusable = _is_unusable or bool(_requests or _streams)


system.before_fork(_await_quiet)
system.after_fork(_review_in_child)
