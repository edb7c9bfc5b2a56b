"""Warns of a path among the arguments of a call with `reuse`, whose file can change without the call running again."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path, PurePath
from typing import Any

from .._base._warnings import warn
from .._ship._files import SmallFile
from .._syntax import _rows
from .._syntax._grammar import expand, placeholders
from .._text import one_line
from .call_setup import CallSetup, located
from .parameters import Parameters

#: The most paths of one map or executor that are looked up on the disk.
MAX_PATHS = 100


class UnsentFiles:
    """Looks at the calls of one map or executor, and warns once."""

    def __init__(self) -> None:
        self._paths_left = MAX_PATHS

    def check(
        self, setup: CallSetup, function: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> None:
        """Warns if an argument is the absolute path of a file that is neither an input nor shipped."""
        if self._paths_left <= 0 or not setup.options.reuses:
            return

        for path in _absolute_paths(function, args, kwargs):
            self._paths_left -= 1
            if os.path.isfile(path) and not _is_sent(setup, path, Parameters(function).row(args, kwargs)):
                self._paths_left = 0
                problem = f"`reuse` won't notice a change in `{one_line(str(path))}`, because only its path is sent"
                warn(f"{problem}; name the file in `inputs`")
            if self._paths_left <= 0:
                return


def _is_sent(setup: CallSetup, file: Path, row: Mapping[str, object]) -> bool:
    sent = [root.path for root in setup.roots]
    sent += [str(one.source) for _, one in setup.inputs if isinstance(one, SmallFile)]
    sent += [located(setup.directory, _own_path(source, row)) for source in setup.own_sources]

    places = set(map(os.path.realpath, sent))
    return any(os.path.realpath(one) in places for one in (file, *file.parents))


def _absolute_paths(function: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Iterator[Path]:
    """A relative path is no risk: it names a file in the task's own directory."""
    values = [*args, *kwargs.values()]
    if isinstance(function, functools.partial):
        values += [*function.args, *function.keywords.values()]
    return (Path(value) for value in values if isinstance(value, str | PurePath) and os.path.isabs(value))


def _own_path(source: str, row: Mapping[str, object]) -> str:
    """An input of the call with this row. If it depends on more, such as `{index}`, the directory that it is in."""
    values = {name: _rows.word(value) for column, value in row.items() for name in (column, f"row.{column}")}
    is_known = all(name in values for name in placeholders(source))
    return expand(source, values) if is_known else os.path.dirname(source.partition("{")[0]) or "."
