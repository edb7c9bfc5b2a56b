"""The options that decide which calls share a process, and what it loads first."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property, partial
from typing import TYPE_CHECKING

from .._base._notice import logger
from .._base._wire import jobs
from .._ship._files import check_inputs, has_scheme, is_own, job_word
from .._syntax._grammar import expand, placeholders, refuse

if TYPE_CHECKING:
    from .._api._client import Client
    from .._worker.head import Keeping
    from .payload import CallOptions, Snapshot


@dataclass(frozen=True)
class Processes:
    """The processes of an executor, or of all maps and flows with one initializer."""

    initializer: Snapshot | None
    #: The executor whose calls share their globals; empty if there is none.
    executor: str = ""

    @cached_property
    def key(self) -> str:
        """Equal for calls that may share a state; empty if none is kept."""
        if self.executor or self.initializer is None:
            return self.executor
        return str(self.initializer.stored) or hashlib.sha256(self.initializer.code).hexdigest()

    def head(self, options: CallOptions) -> Keeping:
        """The head's entries about processes."""
        return {
            "persists": bool(self.initializer or (self.executor and not options.get("fresh"))),
            "initializes": self.initializer is not None,
            "max_tasks": 1 if options.get("fresh") else options.get("max_tasks_per_child"),
            # A module may keep a path in the directory of the call that imported it.
            "outputs": bool(options.get("outputs")) and "fresh" not in options,
            "own_files": has_own_files(options) and "fresh" not in options and self.initializer is None,
            "input_checks": _input_checks(options),
        }

    def share(self, spec: jobs.JobSpec, options: CallOptions, group: str, *, has_files: bool) -> None:
        """Lets the job's tasks reuse processes, as far as its options allow.

        Args:
            group: Equal for the calls of one client for which `import` means the same.
            has_files: The user's code or files are in the tasks' directories.
        """
        if options.get("fresh", has_own_files(options) and not self.key):
            return

        spec.fork_server.group = group
        if not self.key and not options.get("inputs"):
            return

        # The hashes of archives are in `group`. Only workers know the versions of remote inputs.
        remote_paths = list(_common_remote_inputs(options))
        files = [(file.path, file.executable, list(file.blob.chunk_hashes)) for file in spec.files]
        parts: list[object] = [group, files, [archive.path for archive in spec.archives], remote_paths]
        if self.key:
            parts += [self.key, self.head(options), sorted(spec.secrets.items()), spec.queue]
        spec.fork_server.group = hashlib.sha256(repr(parts).encode()).hexdigest()
        spec.fork_server.common_inputs.extend(remote_paths)

        # A variable with a placeholder gives each task another fork server, for which it shouldn't wait.
        if self.key and not any(map(placeholders, spec.env.values())):
            spec.fork_server.keep.same_path = has_files or bool(self.initializer or options.get("cache"))
            spec.fork_server.keep.inputs.extend(remote_paths)


def has_own_files(options: CallOptions) -> bool:
    """Whether each task has files of its own, which a library may take for those of an earlier task at that path."""
    return bool(options.get("outputs")) or any(is_own(*named) for named in check_inputs(options.get("inputs", {})))


def _common_remote_inputs(options: CallOptions) -> dict[str, str]:
    """The sources of the remote inputs that all tasks get, by their paths in a task's directory."""
    named = check_inputs(options.get("inputs", {}))
    return {expand(path, {}): source for path, source in named if has_scheme(source) and not is_own(path, source)}


def _input_checks(options: CallOptions) -> list[str]:
    sources = _common_remote_inputs(options).values()
    if not sources:
        return []

    # Workers of 0.6.0 compare only the inputs of kept processes, and neither tables nor all of a job's outputs.
    reads_jobs = any(job_word(source) is not None for source in sources)
    return ["MILLGRID_SAME_INPUTS"] if reads_jobs else ["MILLGRID_SAME_INPUTS", "MILLGRID_KEPT"]


def check_options(options: CallOptions) -> None:
    """Raises what `ProcessPoolExecutor` raises for these options: a `TypeError` or a `ValueError`."""
    initializer = options.get("initializer")
    if initializer is not None and not callable(initializer):
        raise TypeError("initializer must be a callable; pass the function itself, and its arguments as `initargs`")

    max_tasks = options.get("max_tasks_per_child")
    if max_tasks is not None and not isinstance(max_tasks, int):
        raise TypeError("max_tasks_per_child must be an integer")
    if max_tasks is not None and max_tasks < 1:
        raise refuse("max_tasks_per_child", f"{max_tasks} is below 1", "leave it out for no limit")


def bound_initializer(options: CallOptions) -> Callable[[], object] | None:
    """The initializer with its arguments."""
    initializer = options.get("initializer")
    if initializer is None:
        return None

    check_options(options)
    arguments = options.get("initargs", ())
    if isinstance(arguments, str) or not hasattr(arguments, "__len__"):
        raise refuse("initargs", "it is not a tuple or a list", "for one argument, write `initargs=(value,)`")
    return partial(initializer, *arguments)


def tell_reload(client: Client, name: str, reason: str) -> None:
    """Warns that a function's process was not kept, once for each reason."""
    token = object()
    if client._told_reloads.setdefault((name, reason), token) is token:
        logger.warning("millgrid: the process of `%s` can't be kept, so its state is loaded again: %s", name, reason)


def tell_sharing(client: Client, name: str) -> None:
    """Warns once that a function's calls share a process although each has files of its own."""
    token = object()
    if client._told_reloads.setdefault((name, "own files"), token) is token:
        logger.warning(
            "millgrid: the calls of `%s` share a process for its loaded state, although each has files of its own, so "
            "a library that caches by path may give a call another's file; pass `fresh=True` for a new process each "
            "time, or `fresh=False` if sharing is safe",
            name,
        )


def tell_seeding(client: Client, module: str) -> None:
    """Warns once of a module that seeds a global random generator when it is imported."""
    token = object()
    if client._told_reloads.setdefault((module, "seeding"), token) is token:
        logger.warning(
            "millgrid: your module `%s` seeds `random` or NumPy when it is imported, which happens once in each "
            "process, so only that process's first call is reproducible; seed in the call instead",
            module,
        )
