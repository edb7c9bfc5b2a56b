"""Pickles a function at each submit, unless it provably hasn't changed: pickling costs more than an empty call."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import lru_cache
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any

import cloudpickle

from .payload import Snapshot

#: An object of these types has the same pickle for as long as it lives.
_CONSTANT = {type(None), bool, int, float, complex, str, bytes, ModuleType, object}
_ABSENT = object()


class Snapshots:
    """Remembers the latest snapshot of a function that uses only constants. Safe to use from any thread."""

    def __init__(self) -> None:
        self._latest: tuple[Callable[[Any], bool], Snapshot] | None = None

    def take(self, function: Callable[..., Any]) -> Snapshot:
        """The function as it is now. Raises `Unpicklable` if it can't be pickled."""
        if cloudpickle.list_registry_pickle_by_value():
            return Snapshot.of(function)

        if latest := self._latest:
            matches, snapshot = latest
            if matches(function):
                return snapshot

        matcher = _matcher(function)
        snapshot = Snapshot.of(function)
        self._latest = (matcher, snapshot) if matcher else None
        return snapshot


def _matcher(function: object) -> Callable[[Any], bool] | None:
    """A test for this function in its present state; none if something that it uses can change in place."""
    if isinstance(function, BuiltinFunctionType) and isinstance(function.__self__, ModuleType):
        return lambda other: other is function
    if not isinstance(function, FunctionType) or function.__closure__ or function.__kwdefaults__ or vars(function):
        return None

    code = function.__code__
    defaults = function.__defaults__
    used = {name: function.__globals__.get(name, _ABSENT) for name in _names(code)}
    if not _CONSTANT.issuperset(map(type, (*used.values(), *(defaults or ())))):
        return None
    # A pickle also names the imported submodules of the modules that it uses.
    module_count = len(sys.modules)

    def matches(other: Any) -> bool:
        if other is not function or other.__code__ is not code or other.__defaults__ is not defaults:
            return False
        for name, value in used.items():
            if other.__globals__.get(name, _ABSENT) is not value:
                return False
        return len(sys.modules) == module_count and not other.__kwdefaults__ and not other.__dict__

    return matches


@lru_cache(maxsize=64)
def _names(code: CodeType) -> frozenset[str]:
    """Every name that may be a global of this code, or of the functions inside it."""
    return frozenset(code.co_names).union(*(_names(one) for one in code.co_consts if isinstance(one, CodeType)))
