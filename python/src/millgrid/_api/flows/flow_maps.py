"""`Flow.map`: over lists, over another map item by item, or over the result of a step."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, cast

from ..._base._wire import CALLS_VARIABLE
from ..._calls import sizes
from ..._calls.arguments import TaskArguments
from ..._syntax._grammar import refuse
from ..maps import columns
from ..maps.array_tasks import Arguments, ArrayTasks
from .handles import FlowJob
from .steps import Division, FlowMap, Item, Step

if TYPE_CHECKING:
    from ._flow import Flow

#: The most tasks that divide a step's result. Each of them downloads all of it.
MAX_SLICES = 10_000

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
    step = Step(flow, what, is_map=True, max_running=max_running)
    array = ArrayTasks(flow._client, step.setup, step.function)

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
        _add_slices(array, step, next(calls), division)
        spec = step.spec(division, counted_by=_item(step, given[0], division).reference)
        spec.env[CALLS_VARIABLE] = sizes.UNKNOWN
    else:
        array.take(calls, size, step.packer, step.pickled)
        division = _checked_division(array.counts, size, division)
        spec = step.spec(division)

    array.placeholders.finish()
    array.add_to(spec)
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


def _add_slices(array: ArrayTasks, step: Step, call: Arguments, division: Division) -> None:
    """Every task repeats the same call for each of its items. The rows differ, because `reuse` goes by them."""
    array.placeholders.check({"slice": 0}, *call)
    pickled = step.pickled(*call, step.packer())
    for index in range(division.task_count):
        array.append(TaskArguments.of(step.shared, [pickled], {"slice": index}))


def _checked_division(counts: Sequence[int], size: int, inherited: Division | None) -> Division:
    division = Division(len(counts), sum(counts), size)
    if not counts:
        raise refuse("arguments", "there is no call", "give `map` at least one item")
    if inherited and inherited != division:
        problem = f"a column has {division.call_count} items, but the earlier map has {inherited.call_count}"
        raise refuse("arguments", problem, _CONSTANT_HINT)
    return division
