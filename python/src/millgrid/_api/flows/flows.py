"""Calls in a flow: the result of one is an input of another, and goes from worker to worker through S3."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, cast

from ..._base._wire import jobs
from ..._calls import arguments, payload, reuse
from ..._calls.arguments import TaskArguments
from ..._calls.placeholders import Placeholders
from ..._transfer.patience import patiently
from .handles import FlowCall, FlowJob
from .steps import Step

if TYPE_CHECKING:
    from ._flow import Flow


def add_call(flow: Flow, what: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> FlowJob:
    """Adds a call of a function to a flow."""
    step = Step(flow, what)
    placeholders = Placeholders(step.function, step.setup.sources)
    placeholders.refuse_any("gets no value from `flow.submit`", "write the path out, or use `flow.map`")
    pickled = step.pickled(args, kwargs, step.packer())
    spec = step.spec()
    task = TaskArguments.of(step.shared, [pickled])
    # A row would make the job an array, whose files have a directory for its one index.
    if pickled.size > payload.INLINE_BYTES or step.options.get("outputs") or spec.reuse:
        task = task.as_file(step.shared, chunks=False)
    edges = step.edges()
    # Each call is a job, so `max_running` becomes that many chains of calls.
    earlier = flow._limited.setdefault(spec.name, []) if spec.max_running else []
    if 0 < spec.max_running <= len(earlier) and earlier[-spec.max_running]._position not in step.used:
        edges.append((earlier[-spec.max_running], jobs.DEPENDENCY_CONDITION_ANY, ()))
    job = flow._add(spec, edges, cast("type[FlowJob]", FlowCall))
    flow._arguments[job._position] = task
    earlier.append(job)
    job._streams_output = step.options.get("stream_output", False)
    return job


@patiently()
def add_arguments(flow: Flow) -> None:
    """Uploads the arguments of all calls together, and gives each job its own."""
    client = flow._client
    specs = flow._request.specs
    for reuses in (False, True):
        shared = reuse.shared_of(client, {"reuse": reuses})
        positions = [position for position in flow._arguments if specs[position].reuse == reuses]
        tasks: Sequence[TaskArguments] = [flow._arguments[position] for position in positions]
        if arguments.is_bulk(tasks):
            tasks = arguments.files_if_possible(shared, tasks, chunks=False)

        places = shared.upload(arguments.values_of(tasks))
        for position, task in zip(positions, tasks):
            arguments.add_single(client, specs[position], task, shared, places)
    flow._arguments.clear()
