"""Pickles a function at each submit, unless it provably hasn't changed: pickling costs more than an empty call."""

from __future__ import annotations

import operator
import pickle
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache, partial
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import TYPE_CHECKING, Any

import cloudpickle

from ..._base import upload_clock
from ..._base._notice import logger
from ..._calls.payload import SMALL_FUNCTION_BYTES, Snapshot, offloaded

if TYPE_CHECKING:
    from ..._calls.values.shared import Shared
    from .calls import Call

#: A snapshot that takes longer than this is slow.
SLOW_SECONDS = 0.005
#: The user is told once this many snapshots of large functions were slow.
SLOW_COUNT = 50
#: A larger function is neither kept for later calls, nor copied for each call of a `map`.
LARGE_FUNCTION_BYTES = 64 << 10
#: The time for which an unchanged pickle is not hashed again.
STORED_SECONDS = 60.0
#: After this many changes a small function travels with each call, until it has stayed the same for this many submits.
MAX_CHANGES, STEADY_SUBMITS = 4, 100
#: The function of a job whose calls bring their own.
_UNUSED_CODE = pickle.dumps(print)

#: An object of these types has the same pickle for as long as it lives.
_CONSTANT = {type(None), bool, int, float, complex, str, bytes, object}
_ABSENT = object()


class Snapshots:
    """Remembers the latest snapshot of a function that uses only constants. Safe to use from any thread."""

    def __init__(self) -> None:
        self._slow_count = 0
        #: The latest snapshot that went to S3: until when it counts, its place, its pickle and its name.
        self._stored: tuple[float, Shared | None, bytes, str] = (0.0, None, b"", "")
        #: A test for the latest function, its pickler and its snapshot.
        self._latest: tuple[Callable[[Any], bool], Any, Snapshot] | None = None
        #: By function and line: the hash of its latest pickle, its changes, and the submits since the last.
        self._changes: dict[tuple[str, int], tuple[int, int, int]] = {}

    def batchable(self, snapshot: Snapshot, call: Call) -> Snapshot:
        """The function for a call's job. One that keeps changing is moved into the call, or each would be a job."""
        key = snapshot.called, snapshot.line
        version = hash((snapshot.code, snapshot.closure))
        latest, changes, repeats = self._changes.get(key, (version, 0, 0))
        if version != latest:
            changes, repeats = changes + 1, 0
        elif repeats >= STEADY_SUBMITS:
            changes = 0
        self._changes[key] = version, changes, repeats + 1

        if changes < MAX_CHANGES or call.key or not 0 < len(snapshot.code) <= SMALL_FUNCTION_BYTES:
            return snapshot
        call.arguments = pickle.dumps({"function": snapshot.code, "arguments": call.arguments}, 4)
        return replace(snapshot, code=_UNUSED_CODE, closure=None, copies=False)

    def take(self, function: Callable[..., Any], pickler: Any) -> Snapshot:
        """The function as it is now. Raises `Unpicklable` if it can't be pickled."""
        if cloudpickle.list_registry_pickle_by_value():
            return self._pickle(function, pickler)

        if latest := self._latest:
            matches, its_pickler, snapshot = latest
            if its_pickler is pickler and matches(function):
                return snapshot

        matcher = _matcher(function)
        snapshot = self._pickle(function, pickler)
        self._latest = (matcher, pickler, snapshot) if matcher else None
        return snapshot

    def offload(self, snapshot: Snapshot, shared: Shared) -> Snapshot:
        """Moves a large pickle to S3 at once, so that waiting calls don't each keep a version in memory."""
        until, place, code, name = self._stored
        if place is shared and snapshot.code == code and upload_clock.now() < until:
            return replace(snapshot, code=b"", stored=name)

        moved = offloaded(shared, snapshot)
        if moved.stored:
            self._stored = (upload_clock.now() + STORED_SECONDS, shared, snapshot.code, moved.stored)
        return moved

    def _pickle(self, function: Callable[..., Any], pickler: Any) -> Snapshot:
        begun = time.monotonic()
        snapshot = Snapshot.of(function, pickler)
        if len(snapshot.code) > LARGE_FUNCTION_BYTES and time.monotonic() - begun > SLOW_SECONDS:
            self._slow_count += 1
            if self._slow_count == SLOW_COUNT:
                logger.warning(
                    "millgrid: each `submit` of `%s` pickles %.1f MB of globals and objects; `map` pickles them once",
                    snapshot.name,
                    len(snapshot.code) / 1e6,
                )
        return snapshot


def _matcher(function: object) -> Callable[[Any], bool] | None:
    """A test for this function in its present state; none if something that it uses can change in place."""
    if isinstance(function, BuiltinFunctionType) and isinstance(function.__self__, ModuleType):
        return lambda other: other is function
    if type(function) is partial:
        return _matcher_of_partial(function)
    if not isinstance(function, FunctionType) or function.__closure__ or function.__kwdefaults__ or vars(function):
        return None

    code = function.__code__
    defaults = function.__defaults__
    used = {name: function.__globals__.get(name, _ABSENT) for name in _names(code)}
    values = (*used.values(), *(defaults or ()))
    if not all(map(_is_constant, values)):
        return None
    modules = [value for value in values if type(value) is ModuleType]
    # A pickle also names the imported submodules of the modules that it uses.
    module_count = len(sys.modules)

    def matches(other: Any) -> bool:
        if other is not function or other.__code__ is not code or other.__defaults__ is not defaults:
            return False
        for name, value in used.items():
            if other.__globals__.get(name, _ABSENT) is not value:
                return False
        if len(sys.modules) != module_count or (modules and not all(map(_is_constant, modules))):
            return False
        return not other.__kwdefaults__ and not other.__dict__

    return matches


def _matcher_of_partial(function: partial[Any]) -> Callable[[Any], bool] | None:
    """An initializer is bound to its arguments again for each submit."""
    args = function.args
    is_constant = _CONSTANT.issuperset(map(type, args)) and _has_only_args(function)
    if not is_constant or (matches_inner := _matcher(function.func)) is None:
        return None

    def matches(other: Any) -> bool:
        if type(other) is not partial or len(other.args) != len(args) or not _has_only_args(other):
            return False
        return all(map(operator.is_, other.args, args)) and matches_inner(other.func)

    return matches


def _has_only_args(function: partial[Any]) -> bool:
    """`vars` would give the object a dict, and so another pickle than a map makes of the same initializer."""
    reduced: Any = function.__reduce__()
    _, _, keywords, attributes = reduced[2]
    return not keywords and not attributes


def _is_constant(value: object) -> bool:
    """A module that can't be imported, such as one that was loaded by its path, is pickled with its globals."""
    if type(value) is ModuleType:
        return sys.modules.get(value.__name__) is value
    return type(value) in _CONSTANT


@lru_cache(maxsize=64)
def _names(code: CodeType) -> frozenset[str]:
    """Every name that may be a global of this code, or of the functions inside it."""
    return frozenset(code.co_names).union(*(_names(one) for one in code.co_consts if isinstance(one, CodeType)))
