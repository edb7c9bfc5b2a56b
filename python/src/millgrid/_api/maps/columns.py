"""Combines the columns of a `map` into calls, and warns of a constant that was passed as a column."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence, Sized
from typing import Any

from ..._base._warnings import warn

_HINT = "pass a constant as in `f.partial(name=value).map(items)`"


def calls(
    positional: Sequence[Iterable[Any]], named: Mapping[str, Iterable[Any]], *, product: bool
) -> Iterator[tuple[tuple[Any, ...], dict[str, Any]]]:
    """The positional and keyword arguments of each call."""
    columns = {f"argument {at}": column for at, column in enumerate(positional, 1)}
    columns.update({f"`{name}`": column for name, column in named.items()})
    lengths = {} if product else _lengths(columns)
    strings = [name for name, column in named.items() if isinstance(column, str | bytes)]

    if len(set(lengths.values())) > 1:
        _warn_of_lengths(lengths)
    elif strings and len(columns) > 1:
        warn(f"`map` passes one character of `{strings[0]}` to each call; {_HINT}")

    iterators = [_iterator(name, column) for name, column in columns.items()]
    rows = _crossed(iterators) if product else _zipped(iterators, lengths)
    count = len(positional)
    return ((row[:count], dict(zip(named, row[count:], strict=True))) for row in rows)


def _iterator(name: str, column: Iterable[Any]) -> Iterator[Any]:
    try:
        return iter(column)
    except TypeError as error:
        raise TypeError(f"{name} of `map` needs a value for each call, but {error}; {_HINT}") from error


def _lengths(columns: Mapping[str, Iterable[Any]]) -> dict[str, int]:
    lengths = {}
    for name, column in columns.items():
        # A wrapper such as tqdm has a length only if its input has one.
        with contextlib.suppress(TypeError, OverflowError, NotImplementedError):
            if isinstance(column, Sized):
                lengths[name] = len(column)
    return lengths


def _crossed(iterators: Sequence[Iterator[Any]]) -> Iterator[tuple[Any, ...]]:
    """Runs no generator before the first row is taken, by when the map has fixed what its calls have in common."""
    yield from itertools.product(*iterators)


def _zipped(iterators: Sequence[Iterator[Any]], lengths: Mapping[str, int]) -> Iterator[tuple[Any, ...]]:
    """An iterator that ends early gets a warning. One that goes on may be endless on purpose."""
    count = 0
    for row in zip(*iterators, strict=False):
        count += 1
        yield row
    if count < min(lengths.values(), default=0):
        _warn_of_lengths({**lengths, "an iterator": count})


def _warn_of_lengths(lengths: Mapping[str, int]) -> None:
    listed = ", ".join(f"{name} has {length}" for name, length in lengths.items())
    warn(f"`map` stops at the shortest of its columns of unequal length ({listed}); {_HINT}")
