"""The arguments of a call as a row that people can read, in `show`, `explain` and tables of tasks."""

from __future__ import annotations

import inspect
import itertools
import math
import numbers
from collections.abc import Callable, Mapping
from pathlib import PurePath
from typing import Any

from .._base import system

#: The member of a row with the pickled arguments, or their key on S3. Coordinators end `Task.row` before it.
CALL = "millgrid.call"
#: A row shows this many arguments, of this many characters each. It must fit an environment variable with the pickle.
MAX_ARGUMENTS, MAX_CHARACTERS = 12, 80


class Parameters:
    """Names the arguments of one function's calls."""

    def __init__(self, function: Callable[..., Any]) -> None:
        try:
            declared = list(inspect.signature(function).parameters.values())
        except (TypeError, ValueError):
            declared = []
        self._names = [one.name for one in declared if one.kind in (one.POSITIONAL_ONLY, one.POSITIONAL_OR_KEYWORD)]

    def by_name(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """All arguments of a call."""
        names = itertools.chain(self._names, (f"arg{at}" for at in itertools.count(len(self._names))))
        return {**dict(zip(names, args, strict=False)), **kwargs}

    def row(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> dict[str, object]:
        """The arguments that are numbers, short strings or paths, booleans or `None`, by name."""
        row: dict[str, object] = {}
        for name, value in self.by_name(args, kwargs).items():
            if len(row) == MAX_ARGUMENTS:
                break
            if not (name.isidentifier() and name.isascii() and len(name) <= 40):
                continue
            if isinstance(value, PurePath):
                value = system.slashed(value)
            if value is None or isinstance(value, bool):
                row[name] = value
            elif isinstance(value, str) and len(value) <= MAX_CHARACTERS and value.isprintable():
                row[name] = value
            elif isinstance(value, numbers.Integral) and -(1 << 63) <= int(value) < 1 << 63:
                row[name] = int(value)
            elif isinstance(value, float) and math.isfinite(value):
                row[name] = float(value)
        return row
