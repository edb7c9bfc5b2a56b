"""The job of a call or a map in a flow, with its references to earlier steps. `upstream.py` reads those."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from ..._base._wire import REVISION_RULES, jobs
from ..._calls import payload, reuse
from ..._calls.attachments import Attachments, checked
from ..._calls.call_setup import CallSetup
from ..._calls.job_spec import TaskShape, make_spec
from ..._calls.payload import CallOptions, Pickled, Snapshot
from ..._calls.unsent_files import UnsentFiles
from ..._calls.values.packing import Packer
from ..._syntax._grammar import refuse
from ..maps.remote import Calls, RemoteFunction
from .handles import FlowCall, FlowJob

if TYPE_CHECKING:
    from ._flow import Flow

T = TypeVar("T")


@dataclass(frozen=True)
class Division:
    """The way in which a map's calls are divided among its tasks."""

    task_count: int
    #: The number of all calls, and of those in a full task; 0 if only the tasks know them.
    call_count: int = 0
    chunksize: int = 0
    #: In that case, the position of the step whose result they divide.
    divided_step: int | None = None


class FlowMap(FlowJob, Calls[T]):
    """The calls of `Flow.map`, as one array job. As an argument of a later step it stands for the list of values."""

    _division: Division

    def result(self, timeout: float | None = None) -> list[T]:
        """The calls' return values, like `results`."""
        return self.results(timeout)


@dataclass(frozen=True)
class Item:
    """Stands for each call's own item of an earlier step."""

    job: FlowJob
    reference: str


class Step:
    """A function with its setup, and the earlier steps that its arguments have used so far."""

    def __init__(
        self, flow: Flow, what: Callable[..., Any], *, is_map: bool = False, max_running: int | None = None
    ) -> None:
        """Fixes all that the step's calls have in common, before any of their arguments is taken."""
        self.flow = flow
        self.function: Callable[..., Any] = what.function if isinstance(what, RemoteFunction) else what
        options = what.options.copy() if isinstance(what, RemoteFunction) else CallOptions()
        if max_running is not None:
            options.pop("max_workers", None)
            options["max_running"] = max_running
        self.setup = CallSetup.of(flow._client, options, in_flow=True)
        self.options = self.setup.options.given
        self.name = payload.function_name(self.function)
        self.shared = reuse.shared_of(flow._client, self.options)
        self._unsent_files = UnsentFiles()
        self._pickler = reuse.pickler_of(self.options, in_flow=True)
        #: By position: the steps whose whole value is used, and the maps that are followed task by task.
        self.used: dict[int, FlowJob] = {}
        self._followed: dict[int, FlowJob] = {}
        self._input_numbers: dict[FlowJob, int] = {}

        # The constants of a `partial` may be results of the flow, so they travel as arguments.
        self._constants: partial[Any] = partial(print)
        self._bound = self.function
        if isinstance(self.function, partial) and type(self.function).__call__ is partial.__call__:
            self._constants = self.function
            self._bound = self.function.func
        if is_map:
            self._bind_plain_constants()

        self._snapshot = Snapshot.of(self._bound, self._pickler)
        self._attachments = Attachments(flow._client, self.setup, checked(flow._client, self.setup))

    def _bind_plain_constants(self) -> None:
        """Pickles the constants once with the function, instead of with each call, unless they use earlier steps."""
        self.pickled((), {}, self.packer())
        if not self.used:
            self._constants = partial(print)
            self._bound = self.function

    def packer(self) -> Packer:
        """A packer for the calls of one task."""
        return Packer(self.shared, self._reference, self._pickler)

    def pickled(self, args: tuple[Any, ...], kwargs: Mapping[str, Any], packer: Packer) -> Pickled:
        """The arguments of one call."""
        self._unsent_files.check(self.setup, self.function, args, kwargs)
        constants = self._constants
        return payload.pickled((*constants.args, *args), {**constants.keywords, **kwargs}, self.name, packer)

    def check_own(self, job: FlowJob) -> None:
        """Raises `InvalidArgument` unless the job has a value in this flow."""
        if not isinstance(job, FlowCall | FlowMap) or job._flow is not self.flow:
            hint = "pass what `Flow.submit` or `Flow.map` returned for a function of the same flow"
            raise refuse("arguments", f"{job!r} is not a result of this flow", hint)

    def input_number(self, job: FlowJob) -> int:
        """The number by which tasks know an earlier step. With `reuse`, inserting a step must not change it."""
        if not self.options.get("reuse"):
            return job._position
        return self._input_numbers.setdefault(job, len(self._input_numbers))

    def _reference(self, one: object) -> str | None:
        if isinstance(one, Item):
            (self._followed if isinstance(one.job, FlowMap) else self.used)[one.job._position] = one.job
            return one.reference
        if not isinstance(one, FlowJob):
            return None

        self.check_own(one)
        self.used[one._position] = one
        number = self.input_number(one)
        return f"{number} all {one._division.task_count}" if isinstance(one, FlowMap) else str(number)

    def spec(self, division: Division | None = None, counted_by: str = "") -> jobs.JobSpec:
        """The job but for its arguments, which must all have been pickled. Only a map has a division."""
        flow = self.flow
        client = flow._client
        has_chunks = division is not None and division.chunksize != 1
        shape = TaskShape(value=True, chunks=has_chunks, counted_by=counted_by)
        spec = make_spec(client, self._snapshot, self.setup, shape, attachments=self._attachments)
        spec.name = f"{flow.name}/{spec.name}"

        if not spec.outputs[-1].to_grid:
            place = f"{client._storage.prefix}flows/{flow._request.request_id}/{len(flow.jobs)}/"
            spec.outputs[-1].prefix = place + ("{index}/" if division else "")
        self._add_inputs(spec)
        return spec

    def _add_inputs(self, spec: jobs.JobSpec) -> None:
        own_position = len(self.flow.jobs)
        for position, job in self.used.items():
            output = self.flow._request.specs[position].outputs[-1]
            path = f"inputs/{self.input_number(job)}"
            file = "" if isinstance(job, FlowMap) else "value"

            # The grid knows which attempt's value an input from a job is, and so when a call's result is out of date.
            if self.flow._client._grid.follows(REVISION_RULES) or output.to_grid or not file:
                spec.inputs.add(source=f"job:0/millgrid_values/{file}", path=path, jobs_back=own_position - position)
            else:
                spec.inputs.add(source=output.prefix + file, path=path)

        for position, job in self._followed.items():
            source = "job:0.{index}/millgrid_values/"
            path = f"inputs/{self.input_number(job)}.each"
            spec.inputs.add(source=source, path=path, jobs_back=own_position - position)

    def edges(self) -> list[tuple[FlowJob, jobs.DependencyCondition, Sequence[int]]]:
        """The job's dependencies on the steps that it reads."""
        conditions = dict.fromkeys(self._followed.values(), jobs.DEPENDENCY_CONDITION_ELEMENT)
        conditions.update(dict.fromkeys(self.used.values(), jobs.DEPENDENCY_CONDITION_SUCCESS))
        return [(job, condition, ()) for job, condition in conditions.items()]
