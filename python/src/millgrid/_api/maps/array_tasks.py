"""Collects the tasks of a map that is one array job. Each item is fixed before the next one is taken."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ..._base._wire import CALLS_VARIABLE, jobs
from ..._calls import arguments, own_inputs, reuse, sizes
from ..._calls.arguments import TaskArguments
from ..._calls.call_setup import CallSetup
from ..._calls.local_files import Copies
from ..._calls.parameters import Parameters
from ..._calls.payload import Pickled
from ..._calls.placeholders import Placeholders
from ..._calls.values.packing import Packer
from ..._ship.archives import Record
from ..executors.changes import OWN_HINT, Changes, Watched

if TYPE_CHECKING:
    from .._client import Client

#: The most bytes of small inputs that one map copies. Later ones are read when the job is sent, as large ones are.
MAX_COPIED_BYTES = 1 << 30

#: The positional and the keyword arguments of a call.
Arguments = tuple[tuple[Any, ...], dict[str, Any]]


class ArrayTasks:
    """The tasks so far."""

    def __init__(self, client: Client, setup: CallSetup, function: Callable[..., Any]) -> None:
        self._client = client
        self._setup = setup
        self._own_sources = setup.own_sources
        self._parameters = Parameters(function)
        self._copies = Copies(MAX_COPIED_BYTES)
        self._changes = Changes()
        self._watched: list[Watched] = []
        self._tasks: list[TaskArguments] = []
        self._has_chunks = False
        self.placeholders = Placeholders(function, setup.sources)
        #: The number of calls in each task that `take` has made.
        self.counts: list[int] = []

    def take(
        self,
        calls: Iterator[Arguments],
        chunksize: int,
        new_packer: Callable[[], Packer],
        pickle: Callable[[tuple[Any, ...], Mapping[str, Any], Packer], Pickled],
    ) -> None:
        """Makes a task of each chunk of calls."""
        self.placeholders.refuse_in_chunks(chunksize)
        self._has_chunks = chunksize > 1
        shared = reuse.shared_of(self._client, self._setup.options.given)

        for first in calls:
            row = self._parameters.row(*first) if chunksize == 1 else {}
            self.placeholders.check(row, *first)

            packer = new_packer()
            pickled = []
            for args, kwargs in itertools.chain([first], itertools.islice(calls, chunksize - 1)):
                one = pickle(args, kwargs, packer)
                # The buffers are the user's own memory, which the next item may overwrite.
                pickled.append(one.detached() if self._has_chunks else one)

            self.append(TaskArguments.of(shared, pickled, row, chunks=self._has_chunks))
            self.counts.append(len(pickled))

    def append(self, task: TaskArguments) -> None:
        """Adds a task, with the local inputs that its row names as they are now."""
        if self._own_sources:
            index = len(self._tasks)
            own = own_inputs.take(self._own_sources, self._setup.directory, index, task.parameters, self._copies)
            task = replace(task, own_inputs=own)

        if roots := own_inputs.roots_of(task.own_inputs):
            mark = self._changes.mark(roots)
            self._watched += [(root, mark) for root in roots]
            mark.wait()
        self._tasks.append(task)

    def add_to(self, spec: jobs.JobSpec) -> None:
        """Makes a job an array of the tasks, and uploads what they need."""
        if self.counts:
            spec.env[CALLS_VARIABLE] = sizes.encode(self.counts)

        record = Record()
        arguments.add(self._client, spec, self._tasks, self._setup, record, chunks=self._has_chunks)
        self._changes.warn(record.entries, self._watched, OWN_HINT)
