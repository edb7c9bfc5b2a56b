"""The option `reuse` of calls. Workers compute the key from the job, so all code that a call can run must be in it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from .._base._wire import jobs
from .._ship.environments import env_files
from .._ship.environments.project import Project
from .._syntax._grammar import refuse
from .._worker.pickles import pickler_class
from .locks import lack_of_lock
from .values.shared import Shared
from .values.stable import InitializerPickler, ReusablePickler, StablePickler

if TYPE_CHECKING:
    from .._api._client import Client
    from .._worker.head import Head, Reuse

#: The first rules version with `JobSpec.reuse_calls`.
RULES = 12
MAX_VERSION_CHARACTERS = 256
#: A part of every call's key, and of no command's. Raise it when a release may have stored wrong results. Those of
#: 0.6.0, which had none, and of 0.7.0 may come from a process with an outdated cache.
GENERATION = 3

_LOCK_HINT = "use `env=millgrid.Env.current()`, `uv=True` with a `uv.lock`, another lock file, or an `image`"


def pickler_of(options: Mapping[str, Any], *, in_flow: bool = False) -> Any:
    """The class that pickles the function and the arguments of such calls."""
    if options.get("reuse"):
        return ReusablePickler
    return StablePickler if in_flow else pickler_class()


def initializer_pickler_of(options: Mapping[str, Any], *, in_flow: bool = False) -> Any:
    """The same for their initializer."""
    return pickler_of(options, in_flow=in_flow) if in_flow or options.get("reuse") else InitializerPickler


def shared_of(client: Client, options: Mapping[str, Any]) -> Shared:
    """The keeper of such calls' large values. In the client's own store they would have random names."""
    return client._shared_in_grid if options.get("reuse") else client._shared


def add(client: Client, spec: jobs.JobSpec, options: Mapping[str, Any], project: Project) -> None:
    """Checks the options `reuse` and `version`, and marks the job."""
    reuse = options.get("reuse") or False
    version = options.get("version", "")
    if not isinstance(reuse, bool):
        raise refuse("reuse", f"{reuse!r} is not a bool", "write `reuse=True`; calls always match by their arguments")
    if not isinstance(version, str | int) or len(str(version)) > MAX_VERSION_CHARACTERS:
        raise refuse("version", f"it is neither a whole number nor a text of up to {MAX_VERSION_CHARACTERS} characters")
    if not reuse:
        return

    if spec.chdir or spec.mounts:
        problem = "the files in a worker's directory have no version, so a change in them would go unnoticed"
        raise refuse("reuse", problem, "use `ship` and `inputs` instead of `chdir` and `mounts`")
    if problem := lack_of_lock(project, has_image=spec.HasField("image")):
        raise refuse("reuse", f"{problem}, so a changed package would go unnoticed", _LOCK_HINT)

    sends_packages = project.env is not None and env_files.names_paths(project.env)
    client._grid.require_rules("reuse", env_files.RULES if sends_packages else RULES)
    spec.reuse = spec.reuse_by_row = spec.reuse_calls = True


def head(options: Mapping[str, Any]) -> Reuse:
    """The head's entries that only such calls have."""
    if not options.get("reuse"):
        return {}
    return {"version": str(options.get("version", "")), "generation": GENERATION}


def forget_machine(head: Head) -> None:
    """Takes this machine out of the head of such calls. Without its paths, only shipped code can be imported."""
    head["modules"] = {}
    head["packages"] = ""
    head["path"] = []
    head["file"] = ""
