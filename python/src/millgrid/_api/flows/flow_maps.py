"""`Flow.map`: over lists, over another map item by item, or over the result of a step."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, cast

from ..._base._wire import CALLS_VARIABLE
from ..._calls import arguments, sizes
from ..._calls.arguments import TaskArguments
from ..._calls.parameters import Parameters
from ..._syntax._grammar import refuse
from ..maps import columns
from .handles import FlowJob
from .steps import Division, FlowMap, Item, Step

if TYPE_CHECKING:
    from ._flow import Flow

#: The most tasks that divide a step's result. Each of them downloads all of it.
MAX_SLICES = 10_000

_Call = tuple[tuple[Any, ...], dict[str, Any]]
_CONSTANT_HINT = "to give every call a whole value, write `functools.partial(f, name=value)` or `f.partial(...)`"


def add_map(
    flow: Flow,
    what: Callable[..., Any],
    positional: Sequence[Any],
    named: Mapping[str, Any],
    *,
    product: bool,
    max_running: int | None,
    chunksize: int | None,
    tasks: int | None,
) -> FlowMap[Any]:
    """Adds an array job of calls to a flow."""
    step = Step(flow, what)
    step.bind_plain_constants()
    if max_running is not None:
        step.options.pop("max_workers", None)
        step.options["max_running"] = max_running

    given = [*positional, *named.values()]
    division = _inherited_division(step, given, tasks)
    if division and product:
        raise refuse("product", "the items of earlier steps can't be combined", "do that in a step of its own")
    size = _chunksize(step, chunksize, division)

    def items(column: Any) -> Iterable[Any]:
        if division and isinstance(column, FlowJob):
            return [_item(step, column, division)] * (division.call_count or 1)
        return cast(Iterable[Any], column)

    calls = columns.calls([*map(items, positional)], {name: items(one) for name, one in named.items()}, product=product)
    if division and not division.call_count:
        rows = _sliced(step, next(calls), division)
        spec = step.spec(division, counted_by=_item(step, given[0], division).reference)
        spec.env[CALLS_VARIABLE] = sizes.UNKNOWN
    else:
        rows, counts = _chunked(step, calls, size)
        division = _checked_division(counts, size, division)
        spec = step.spec(division)
        spec.env[CALLS_VARIABLE] = sizes.encode(counts)

    step.placeholders.finish()
    arguments.add(flow._client, spec, rows, step.options, chunks=size > 1)
    job = cast(FlowMap[Any], flow._add(spec, step.edges(), FlowMap))
    job._division = division
    job._streams_output = step.options.get("stream_output", False)
    return job


def _inherited_division(step: Step, given: Sequence[Any], tasks: int | None) -> Division | None:
    """The division that the earlier steps among the columns dictate, if there are any."""
    earlier = [column for column in given if isinstance(column, FlowJob)]
    divisions = set()
    for job in earlier:
        step.check_own(job)
        divisions.add(job._division if isinstance(job, FlowMap) else _slices_of(job, tasks))

    division = divisions.pop() if divisions else None
    is_sliced = division is not None and not division.call_count
    if divisions or (is_sliced and len(earlier) < len(given)):
        problem = "these columns are not known to have the same number of items, in the same chunks"
        raise refuse("arguments", problem, f"combine them in a step of its own; {_CONSTANT_HINT}")
    if tasks is not None and not (is_sliced and division and tasks == division.task_count):
        raise refuse("tasks", "it only divides the result of a `flow.submit`", "for a list, use `chunksize`")
    return division


def _slices_of(job: FlowJob, tasks: int | None) -> Division:
    if tasks is None:
        problem = f"the number of items in {job!r} isn't known before it has run"
        raise refuse("tasks", problem, f"say how many tasks divide them, e.g. `tasks=10`; {_CONSTANT_HINT}")
    if type(tasks) is not int or not 1 <= tasks <= MAX_SLICES:
        raise refuse("tasks", f"{tasks!r} is not a whole number from 1 to {MAX_SLICES}")
    return Division(tasks, divided_step=job._position)


def _chunksize(step: Step, asked: int | None, division: Division | None) -> int:
    """The calls in a full task, or 0 if only the tasks know."""
    if asked is not None and (type(asked) is not int or asked < 1):
        raise refuse("chunksize", f"{asked!r} is not a whole number of at least 1")
    if division and asked not in (None, division.chunksize):
        raise refuse("chunksize", "a map over an earlier step takes its chunks from that step", "leave it out")

    size = division.chunksize if division else asked or 1
    if size != 1 and step.options.get("outputs"):
        raise refuse("outputs", "calls that keep files need a task each", "map over a list, without `chunksize`")
    return size


def _item(step: Step, job: FlowJob, division: Division) -> Item:
    way = "each" if isinstance(job, FlowMap) else f"slice {division.task_count}"
    return Item(job, f"{step.input_number(job)} {way}")


def _sliced(step: Step, call: _Call, division: Division) -> list[TaskArguments]:
    """Every task repeats the same call for each of its items. The rows differ, because `reuse` goes by them."""
    step.placeholders.check({"slice": 0}, *call)
    pickled = step.pickled(*call, step.packer())
    return [TaskArguments.of(step.shared, [pickled], {"slice": index}) for index in range(division.task_count)]


def _chunked(step: Step, calls: Iterator[_Call], size: int) -> tuple[list[TaskArguments], list[int]]:
    """The arguments of each task, and the number of its calls."""
    parameters = Parameters(step.function)
    step.placeholders.refuse_in_chunks(size)
    rows = []
    counts = []
    while chunk := list(itertools.islice(calls, size)):
        packer = step.packer()
        pickled = [step.pickled(args, kwargs, packer) for args, kwargs in chunk]
        row = parameters.row(*chunk[0]) if size == 1 else {}
        step.placeholders.check(row, *chunk[0])
        rows.append(TaskArguments.of(step.shared, pickled, row, chunks=size > 1))
        counts.append(len(chunk))
    return rows, counts


def _checked_division(counts: Sequence[int], size: int, inherited: Division | None) -> Division:
    division = Division(len(counts), sum(counts), size)
    if not counts:
        raise refuse("arguments", "there is no call", "give `map` at least one item")
    if inherited and inherited != division:
        problem = f"a column has {division.call_count} items, but the earlier map has {inherited.call_count}"
        raise refuse("arguments", problem, _CONSTANT_HINT)
    return division
