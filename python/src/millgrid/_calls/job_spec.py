"""Makes the spec of a job of calls: its program, its code, its head and the place for its results."""

from __future__ import annotations

import hashlib
import pickle
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from .._base._wire import CALLS_VARIABLE, jobs, request_id
from .._connection._storage import reporting
from .._ship._files import MAX_LOCAL_FILE_BYTES, add_file
from .._ship.environments import making
from .._ship.environments._env import Env
from .._ship.environments.project import Project
from .._transfer.pipeline import pipelined
from . import head as entries
from . import launch, payload, reuse, support
from .attachments import Attachments, checked
from .call_setup import CallSetup
from .fit import refuse_if_nowhere
from .head import OWN
from .payload import CallOptions, Snapshot
from .processes import Processes

if TYPE_CHECKING:
    from .._api._client import Client
    from .._worker.head import Answering, Head

_PROGRAM_FILE = "millgrid_call.py"
#: A worker reports this code for a chunk that exits with 0 or 1 in the middle of a call: see `_worker/crashes.py`.
_CRASH_EXIT_CODE = 255


@dataclass(frozen=True, kw_only=True)
class TaskShape:
    """The way in which each task of a job runs its calls. The default suits a map with one call in each task."""

    #: The task fails if a call raises. Otherwise only that call's future does.
    alone: bool = True
    #: The results are for other jobs, too. With a store, the caller sets the prefix of the job's last output.
    value: bool = False
    #: Tasks have several calls, and no client sends the others again when one crashes.
    chunks: bool = False
    #: Each call gets its own copy of the object that the function is bound to.
    copies: bool = False
    #: The task repeats its one call for each item of this column: see `upstream.py`.
    counted_by: str = ""


@pipelined()
def make_spec(
    client: Client,
    function: Callable[..., Any] | Snapshot,
    setup: CallSetup,
    shape: TaskShape,
    *,
    name: str = "",
    executor: str = "",
    attachments: Attachments | None = None,
) -> jobs.JobSpec:
    """A job of calls, but for its rows.

    Args:
        name: The function's name, if it only stands for another one.
        executor: See `Processes.executor`.
        attachments: The files of this setup, if they were uploaded earlier.
    """
    options, spec, project = attachments.checked() if attachments else checked(client, setup)
    shared = reuse.shared_of(client, options)
    environment = _environment(client, project, options)
    if spec.reuse:
        # Only outputs are reused, and only those of a task in which every call has returned.
        shape = replace(shape, alone=True, value=True)

    snapshot = function if isinstance(function, Snapshot) else Snapshot.of(function, reuse.pickler_of(options))
    snapshot = payload.offloaded(shared, snapshot)
    initializer = setup.initializer
    processes = Processes(initializer, executor)
    spec.name = spec.name or (name or snapshot.name).replace("{", "").replace("}", "")

    # The program lies in the attempt's directory, so tasks start there and go elsewhere themselves.
    chdir, spec.chdir = spec.chdir, ""
    attachments = attachments or Attachments(client, setup, (options, spec, project))
    attachments.add_to(spec)
    if attachments.env is not None:
        environment = replace(environment, requirements=attachments.env.requirements)
    archives = _zipped_modules(attachments, environment)
    prefix = _store_prefix(client, spec)
    retries_crashes = shape.chunks and not (spec.at_most_once or "retries" in options or spec.retry.rules)
    # An attempt that isolates calls costs the loaded process, and the first may only have lost its worker.
    plain_attempts = 2 if retries_crashes and initializer else 1
    if retries_crashes:
        _retry_crashes(spec, plain_attempts)

    head: Head = {
        **entries.interpreter(setup, snapshot),
        **entries.imports(setup, project, archives, chdir),
        **_answering(client, spec, shape, prefix, plain_attempts),
        **entries.function(snapshot, name),
        **entries.initializer(initializer),
        **processes.head(options),
        **reuse.head(options),
    }
    if spec.reuse:
        reuse.forget_machine(head)

    _add_program(client, spec, environment, options)
    has_files = bool(project.directory or archives or options.get("inputs") or options.get("outputs"))
    processes.share(spec, options, client._group + _import_key(head, archives, spec), has_files=has_files)
    spec.answers = not spec.reuse

    code = _Code(client, spec, options, prefix)
    if initializer and head["initializer"] is None:
        code.add_pickle("call.initializer", initializer)
    add_file(spec, "call.head", pickle.dumps(head, 4), client._blobs.store)
    if head["function"] is None:
        code.add_pickle("call.function", snapshot)
    for path, content in archives.items():
        code.add(path, content)

    _add_result_output(spec, head, prefix)
    return spec


def _environment(client: Client, project: Project, options: CallOptions) -> Env:
    """The Python of the calls. Raises `EnvMismatch` if no worker has it."""
    environment = project.env or Env(python=options.get("python", ""))
    if project.is_built_by_worker:
        return replace(environment, python="python")

    if "image" not in options:
        refuse_if_nowhere(client, environment)
    return environment


def _zipped_modules(attachments: Attachments, environment: Env) -> dict[str, bytes]:
    """The code that travels as zip files, by their names."""
    codes = {"env": environment.code, "modules": environment.modules_code, "ship": attachments.modules}
    return {f"{OWN}{name}.zip": content for name, content in codes.items() if content}


def _store_prefix(client: Client, spec: jobs.JobSpec) -> str:
    """The job's own place in the client's store; empty if the grid keeps its large code and results."""
    if not client._storage.configured or spec.reuse:
        return ""
    return f"{client._storage.prefix}{request_id()}/"


def _answering(client: Client, spec: jobs.JobSpec, shape: TaskShape, prefix: str, plain_attempts: int) -> Answering:
    return {
        "store": shape.value or bool(prefix) or client._shared.has_result_place(spec.queue),
        "alone": shape.alone,
        "value": shape.value,
        "chunks": shape.chunks,
        "copies": shape.copies,
        "plain_attempts": plain_attempts,
        "marks": shape.chunks and _is_retried(spec, _CRASH_EXIT_CODE),
        "counted_by": shape.counted_by,
    }


def _add_program(client: Client, spec: jobs.JobSpec, environment: Env, options: CallOptions) -> None:
    """Adds the program that tasks run, and the command that starts it. A fork server needs the same files."""
    store = client._blobs.store
    spec.command.extend(launch.command(environment, in_image="image" in options))
    spec.env[CALLS_VARIABLE] = "1"
    spec.env["MILLGRID_CALL_FILE"] = _PROGRAM_FILE

    if environment.is_made:
        spec.fork_server.files.extend(making.add(spec, environment, store))
    add_file(spec, _PROGRAM_FILE, payload._source(), store)
    add_file(spec, support.FILE, support.archive(), store)
    spec.fork_server.files.extend([_PROGRAM_FILE, support.FILE])


def _import_key(head: Head, archives: Mapping[str, bytes], spec: jobs.JobSpec) -> str:
    """Equal for calls for which `import` means the same. Only those may share a process, which keeps its modules."""
    digest = hashlib.sha256(pickle.dumps([head["chdir"], head["path"], head["project"], head["archives"]], 4))
    for archive in spec.archives:
        digest.update(archive.hash)
    for content in archives.values():
        digest.update(hashlib.sha256(content).digest())
    return digest.hexdigest()[:32]


def _retry_crashes(spec: jobs.JobSpec, plain_attempts: int) -> None:
    """Gives a crashed chunk the attempt that isolates the guilty call. Exit code 1 means that a call has raised."""
    spec.retry.retries = plain_attempts
    spec.retry.rules.add(cause=jobs.CAUSE_SIGNAL)
    # A rule has at most 64 codes.
    for first in range(2, 256, 64):
        spec.retry.rules.add(cause=jobs.CAUSE_EXIT_CODE, exit_codes=range(first, min(first + 64, 256)))


def _is_retried(spec: jobs.JobSpec, exit_code: int) -> bool:
    """Whether a first attempt that ends with this code gets another."""
    lists = [rule.exit_codes for rule in spec.retry.rules if rule.cause == jobs.CAUSE_EXIT_CODE]
    is_named = any(not codes or exit_code in codes for codes in lists)
    return spec.retry.retries > 0 and (is_named or not spec.retry.rules)


@dataclass(frozen=True)
class _Code:
    """Adds the code that isn't in the head to a job."""

    client: Client
    spec: jobs.JobSpec
    options: CallOptions
    #: See `_store_prefix`.
    prefix: str

    def add_pickle(self, path: str, snapshot: Snapshot) -> None:
        """Adds a function's pickle, as this file unless it is a stored value already."""
        if snapshot.stored:
            reuse.shared_of(self.client, self.options).add_inputs(self.spec, [snapshot.stored])
        else:
            self.add(path, snapshot.code)

    def add(self, path: str, content: bytes) -> None:
        """Adds a file, which travels with the job while it is small, and otherwise through S3."""
        if len(content) <= MAX_LOCAL_FILE_BYTES:
            add_file(self.spec, path, content, self.client._blobs.store)
        elif self.prefix:
            url = self.prefix + path
            with reporting("write", url):
                self.client._storage.put(url, [content]).result()
            self.spec.inputs.add(source=url, path=path)
        else:
            self.client._archives.add_bytes(self.spec, path, content)


def _add_result_output(spec: jobs.JobSpec, head: Head, prefix: str) -> None:
    """Adds the output for the results that don't stay in the task's log, as the job's last."""
    if head["value"]:
        spec.outputs.add(glob=f"{OWN}values/*", to_grid=not prefix)
    elif prefix:
        spec.outputs.add(glob=f"{OWN}results/*", prefix=prefix + "{job}/{index}/{attempt}/", optional=True)
    elif head["store"]:
        spec.outputs.add(glob=f"{OWN}results/*", to_grid=True, optional=True)
