"""Pickles a function at each submit, unless it provably hasn't changed: pickling costs more than an empty call."""

from __future__ import annotations

import operator
import sys
from collections.abc import Callable
from functools import lru_cache
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any

import cloudpickle

from .payload import Snapshot

#: An object of these types has the same pickle for as long as it lives.
_CONSTANT = {type(None), bool, int, float, complex, str, bytes, ModuleType}


class Snapshots:
    """Remembers the latest snapshot of a function that uses only constants. Safe to use from any thread."""

    def __init__(self) -> None:
        self._latest: tuple[tuple[int, int], list[object], Snapshot] | None = None

    def take(self, function: Callable[..., Any]) -> Snapshot:
        """The function as it is now. Raises `Unpicklable` if it can't be pickled."""
        parts = _constant_parts(function)
        if parts is None or cloudpickle.list_registry_pickle_by_value():
            return Snapshot.of(function)

        # A pickle also names the imported submodules of the modules that it uses.
        counts = (len(parts), len(sys.modules))
        latest = self._latest
        if latest is None or latest[0] != counts or not all(map(operator.is_, latest[1], parts)):
            latest = self._latest = (counts, parts, Snapshot.of(function))
        return latest[2]


def _constant_parts(function: object) -> list[object] | None:
    """The objects that decide what a function does; none if any of them can change in place."""
    if isinstance(function, BuiltinFunctionType) and isinstance(function.__self__, ModuleType):
        return [function]
    if not isinstance(function, FunctionType) or function.__closure__ or function.__kwdefaults__ or vars(function):
        return None

    names = [name for name in _names(function.__code__) if name in function.__globals__]
    values = [*map(function.__globals__.get, names), *(function.__defaults__ or ())]
    if not _CONSTANT.issuperset(map(type, values)):
        return None
    return [function, function.__code__, *names, *values]


@lru_cache(maxsize=64)
def _names(code: CodeType) -> frozenset[str]:
    """Every name that may be a global of this code, or of the functions inside it."""
    return frozenset(code.co_names).union(*(_names(one) for one in code.co_consts if isinstance(one, CodeType)))
