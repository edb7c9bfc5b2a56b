"""The payload of a job of functions: the function, a description of this Python, and the arguments."""

from __future__ import annotations

import base64
import os
import pickle
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from importlib import resources
from types import FunctionType
from typing import TYPE_CHECKING, Any

from .. import _worker
from .._base._wire import jobs
from .._errors import InvalidArgument, StorageError, Unpicklable
from .._options import _caches, _names
from .._options._spec import ImageOptions, Needs, Output, ProjectOptions, add_image, add_outputs, needs
from .._ship._files import MAX_LOCAL_FILE_BYTES
from .._ship.environments.project import Project
from .._syntax._grammar import refuse
from .._worker import pickles
from . import reuse
from .processes import check_options
from .values.packing import Packer
from .values.shared import SHARED_BYTES, Shared, Value

if TYPE_CHECKING:
    from .._api._client import Client

#: Arguments up to this size travel in the row of their task.
INLINE_BYTES = pickles.INLINE_BYTES
#: The most bytes of one task's arguments that travel in its row: that is a variable of its environment, which has at
#: most 128 KiB, and base64 takes a third more.
ROW_BYTES = 92 << 10
#: The most bytes, in base64, of the arguments of a job's only task that travel in the job's own environment.
ALONE_BYTES = 4 << 10
#: A pickled function up to this size lies in the head of its calls.
SMALL_FUNCTION_BYTES = 16 << 10
#: The class of a pipe's end in a pickle, which has only its descriptor's number: on a worker, that is another file.
_PIPE = b"\x8c\x1amultiprocessing.connection\x94\x8c\nConnection"


class CallOptions(Needs, ImageOptions, ProjectOptions, total=False):
    """Options of calls of functions, in addition to those shared with jobs of programs."""

    #: The interpreter on the worker; by default the client's own where it is there, else the same version on the PATH.
    python: str
    #: Each task in a process of its own. The default with `outputs` or an input with placeholders, unless there is an
    #: `initializer`, or an executor's process has loaded a state. With `True`, each call of an executor is a task,
    #: unless you set `chunksize`.
    fresh: bool
    #: Runs once in each process, before its first call, as in `ProcessPoolExecutor`. What it loads stays for later tasks.
    initializer: Callable[..., object] | None
    #: The arguments of `initializer`.
    initargs: Sequence[Any]
    #: A process ends after this many tasks. Each call of an executor is then a task, unless you set `chunksize`.
    max_tasks_per_child: int | None
    #: Patterns for files or directories that each call writes in its working directory, as in `Options`. The grid keeps
    #: them for `fetch`, and each call is a task of its own.
    outputs: Sequence[str] | Mapping[str, str | Output]
    #: Take the result of an earlier call with the same code, arguments and inputs instead of running it. Needs a locked
    #: environment or an image.
    reuse: bool
    #: With `reuse`: only calls of the same version match. Change it when something has changed that the grid can't see.
    version: str | int
    #: Print what the calls print while they run, in your terminal or notebook.
    stream_output: bool
    #: Another name for `max_running`, as in `ProcessPoolExecutor`.
    max_workers: int | None


@dataclass(frozen=True)
class Pickled:
    """Arguments of one call: as bytes, or with their large buffers beside them."""

    data: bytes
    buffers: tuple[memoryview, ...] = ()
    #: The names of large buffers that lie on S3 for all calls that have them.
    shared: tuple[Value, ...] = ()

    @property
    def size(self) -> int:
        """Bytes of the pickle and of all buffers."""
        return len(self.data) + (sum(buffer.nbytes for buffer in self.buffers) if self.buffers else 0)

    def detached(self) -> Pickled:
        """The same with copies of the buffers, which are views of the arguments."""
        return replace(self, buffers=tuple(memoryview(bytes(one)) for one in self.buffers)) if self.buffers else self


def pickled(
    args: tuple[Any, ...], kwargs: Mapping[str, Any], name: str, shared: Shared | Packer | None = None
) -> Pickled:
    """Pickles the arguments of one call.

    Args:
        shared: Where large buffers go that other calls may have, too; the calls of a chunk have one packer.
    Raises:
        Unpicklable: The arguments can't be pickled.
    """
    buffers: list[memoryview] = []
    try:
        if isinstance(shared, Packer) and not shared.is_plain:
            data, buffers = shared.pack(args, dict(kwargs), True)
            refuse_pipes(data, name)
            return Pickled(data, tuple(buffers), shared=tuple(sorted(shared.names)))
        data = pickles.dumps((args, dict(kwargs)), buffers)
    except (InvalidArgument, StorageError):
        raise
    except Exception as error:
        culprit = _culprit(args, kwargs)
        hint = "open files, locks and connections can't be sent; make them in the function"
        raise _unpicklable(f"{culprit} of `{name}`", error, hint) from error
    refuse_pipes(data, name)
    if buffers and len(data) + sum(buffer.nbytes for buffer in buffers) <= INLINE_BYTES:
        return Pickled(pickles.dumps((args, dict(kwargs)), None))
    whole = Pickled(data, tuple(buffers))
    if shared is None or whole.size < SHARED_BYTES:
        return whole
    return packed(args, kwargs, Packer(shared) if isinstance(shared, Shared) else shared, buffers)


def packed(args: tuple[Any, ...], kwargs: Mapping[str, Any], packer: Packer, found: Iterable[memoryview]) -> Pickled:
    """Pickles large arguments, and stores the parts that other calls may have too. `found` has their buffers."""
    data, buffers = packer.pack(args, dict(kwargs), any(one.nbytes >= SHARED_BYTES for one in found))
    return Pickled(data, tuple(buffers), shared=tuple(sorted(packer.names)))


def refuse_pipes(data: bytes, name: str) -> None:
    """Raises `Unpicklable` if these pickled arguments contain an end of a `multiprocessing.Pipe`."""
    if _PIPE in data:
        raise Unpicklable(f"an argument of `{name}` is a pipe, which can't leave this machine", hint="return the data")


def _unpicklable(what: str, error: Exception, hint: str) -> Unpicklable:
    if isinstance(error, Unpicklable):
        return Unpicklable(f"{what} can't be pickled: {error.message}", hint=error.hint)
    return Unpicklable(f"{what} can't be pickled: {error}", hint=hint)


def _culprit(args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
    named = [(f"argument {at}", value) for at, value in enumerate(args, 1)]
    for what, value in [*named, *((f"argument `{name}`", value) for name, value in kwargs.items())]:
        try:
            pickles.dumps(value, None)
        except Exception:
            return f"{what} ({type(value).__name__})"
    return "an argument"


def function_name(function: Callable[..., Any]) -> str:
    """The name by which people know a function."""
    while isinstance(function, partial):
        function = function.func
    name = getattr(function, "__qualname__", None)
    return name if isinstance(name, str) and name else type(function).__qualname__


def called(function: Callable[..., Any]) -> str:
    """A name that tells functions apart, each of which may need other modules."""
    return f"{getattr(function, '__module__', '')}.{function_name(function)}"


def pickled_function(function: Callable[..., Any], pickler: Any = None) -> bytes:
    """Pickles a function: by its name where workers can import it, else by value.

    Raises:
        Unpicklable: The function can't be pickled.
    """
    try:
        return pickles.dumps_by_value(function, pickler=pickler)
    except Exception as error:
        hint = "does it use an open file, a lock or a connection of this process? make them in the function"
        raise _unpicklable(f"the function `{function_name(function)}`", error, hint) from error


@dataclass(frozen=True)
class Snapshot:
    """A function as it was at one moment, with its globals and its object. It keeps none of them alive."""

    code: bytes
    name: str
    called: str
    #: The source file of a function that travels by value, and its line there.
    file: str
    line: int
    needs_cloudpickle: bool
    #: Tells closures with equal pickles apart, which must not share their variables in one task.
    closure: object = field(compare=False)
    #: The name of the pickle in `Shared`, which then replaces `code`.
    stored: str = ""
    #: Calls that the executor batches each get a copy of the function's object.
    copies: bool = True

    @staticmethod
    def of(function: Callable[..., Any], pickler: Any = None) -> Snapshot:
        """Raises `Unpicklable` if the function can't be pickled."""
        code = pickled_function(function, pickler)
        needs_cloudpickle = b"cloudpickle" in code
        file = _file_of(function) if needs_cloudpickle else ""
        line = getattr(getattr(function, "__code__", None), "co_firstlineno", 0)
        closure = weakref.ref(function) if isinstance(function, FunctionType) and function.__closure__ else None
        return Snapshot(code, function_name(function), called(function), file, line, needs_cloudpickle, closure)


def offloaded(shared: Shared, snapshot: Snapshot) -> Snapshot:
    """Moves a large pickle out of memory, on its way to S3."""
    if len(snapshot.code) <= MAX_LOCAL_FILE_BYTES:
        return snapshot
    return replace(snapshot, code=b"", stored=shared.put(memoryview(snapshot.code)))


def check(client: Client, options: CallOptions, directory: str = "") -> jobs.JobSpec:
    """The part of a job that its options decide. `directory` is that of the submit, if this runs later.

    Raises:
        InvalidArgument: An option isn't valid; `field` names it.
    """
    unknown = set(options) - set(CallOptions.__annotations__)
    if unknown:
        known = ", ".join(sorted(CallOptions.__annotations__))
        raise refuse(sorted(unknown)[0], "there is no such option", f"there are: {known}")
    check_options(options)
    project = Project.of(options, directory)
    if project.env is not None and options.get("python"):
        raise refuse("python", "`env` already chooses the Python environment", "give one of the two")
    spec = needs(_names.with_numbers(client._grid, options), client.settings.queue, project.variables)
    if (max_workers := options.get("max_workers")) is not None:
        if not isinstance(max_workers, int) or not 0 < max_workers < 2**32:
            raise refuse("max_workers", f"{max_workers!r} is not a whole number from 1 to {2**32 - 1}")
        if spec.max_running not in (0, max_workers):
            raise refuse("max_workers", "it is another name for `max_running`, which differs", "give one of the two")
        spec.max_running = max_workers
    add_image(spec, options)
    _caches.add(spec, options.get("cache"))
    add_outputs(spec, options.get("outputs") or ())
    if "image" in options and "entrypoint" not in options:
        # The entrypoint of an image may be a tool that takes no command.
        spec.image.entrypoint = ""
    reuse.add(client, spec, options, project)
    return spec


def row(calls: Iterable[bytes]) -> str:
    """The row of a task: the pickled arguments of its calls."""
    return base64.b64encode(pickle.dumps(list(calls), 4)).decode()


def _file_of(function: Callable[..., Any]) -> str:
    code = getattr(function, "__code__", None)
    name: str = getattr(code, "co_filename", "")
    return name if os.path.exists(name) else ""


@lru_cache(maxsize=1)
def _source() -> bytes:
    """The program that tasks run, as one file. Raises `FileNotFoundError` if a part is missing."""
    # Only the first statement of a file may be of this kind.
    first = b"from __future__ import annotations\n"
    parts = [resources.files(_worker) / name for name in _worker.PROGRAM]
    return first + b"".join(path.read_bytes().replace(b"\r\n", b"\n").replace(first, b"", 1) for path in parts)
