"""Fills in the parts of a job's head, which `_worker/head.py` describes."""

from __future__ import annotations

import contextlib
import hashlib
import os
import platform
import sys
from collections.abc import Mapping
from functools import lru_cache
from typing import TYPE_CHECKING

import cloudpickle

from .._ship.environments import _archive
from .._ship.environments.own_code import is_own_code
from .._ship.environments.project import Project
from .._worker.versions import distributions_in
from .call_setup import CallSetup
from .payload import SMALL_FUNCTION_BYTES, Snapshot

if TYPE_CHECKING:
    from .._worker.head import Function, Imports, Initializer, Interpreter

#: The prefix of the program's own files. Among the user's, they must not be called `results` or `env`.
OWN = "millgrid_"


def interpreter(setup: CallSetup, snapshot: Snapshot) -> Interpreter:
    """This Python, as far as the function depends on it."""
    return {
        "python": f"{sys.implementation.name} {sys.version_info[0]}.{sys.version_info[1]}",
        "cloudpickle": cloudpickle.__version__ if snapshot.needs_cloudpickle else "",
        "platform": f"{platform.system()} {platform.machine()}",
        "modules": _versions(),
        "packages": _packages(setup),
    }


def imports(setup: CallSetup, project: Project, archives: Mapping[str, bytes], chdir: str) -> Imports:
    """The places from which calls import. `archives` has the zipped modules by the names of their files."""
    # An environment that is made for the job has all the packages that its calls need.
    uses_client_packages = project.env is None and not project.is_built_by_worker
    entries = _import_path(setup)
    paths = [path for path in entries if uses_client_packages or is_own_code(path)]
    places = zip(entries, setup.resolved_import_path, strict=False)
    shipped = {path: inside for path, place in places if is_own_code(path) and (inside := project.inside(place))}
    endings = {name: _archive.endings(content) for name, content in archives.items()}

    return {
        "path": [path for path in paths if path not in shipped],
        "project": list(dict.fromkeys([*shipped.values(), "."])) if project.directory else [],
        "own": OWN,
        "archives": list(archives),
        "unpack": [name for name, found in endings.items() if found - _archive.IMPORTED],
        "compiled": any(found & _archive.COMPILED for found in endings.values()),
        "chdir": chdir,
    }


def function(snapshot: Snapshot, name: str) -> Function:
    """The function. `name` is that of another one for which it only stands, or empty."""
    return {
        "called": f"{snapshot.called} {name}",
        "file": snapshot.file,
        "function": _small_code(snapshot),
        "shared_function": snapshot.stored,
        "function_hash": str(snapshot.stored) or hashlib.sha256(snapshot.code).hexdigest(),
    }


def initializer(snapshot: Snapshot | None) -> Initializer:
    """The initializer, if there is one."""
    if snapshot is None:
        return {"initializer": None, "shared_initializer": ""}
    return {"initializer": _small_code(snapshot), "shared_initializer": str(snapshot.stored)}


def _small_code(snapshot: Snapshot) -> bytes | None:
    """A small pickle needs no file of its own, which would have to be made for every task."""
    return snapshot.code if 0 < len(snapshot.code) <= SMALL_FUNCTION_BYTES else None


def _import_path(setup: CallSetup) -> list[str]:
    return [os.path.normpath(os.path.join(setup.directory, entry)) for entry in setup.import_path]


def _packages(setup: CallSetup) -> str:
    """The installed distributions, without importing any. Of two with one name, the first on the path counts."""
    listings = []
    for path in reversed(_import_path(setup)):
        with contextlib.suppress(OSError):
            listings.append(_packages_in(path, os.stat(path).st_mtime_ns))
    return "".join(listings)


@lru_cache(maxsize=64)
def _packages_in(directory: str, changed_ns: int) -> str:
    """`changed_ns` renews the cache after an installation."""
    return "".join(f"{name} {version}\n" for name, version, _ in distributions_in(directory))


def _versions() -> dict[str, str]:
    """The versions, as far as they say them, of loaded modules that don't come with Python."""
    found: dict[str, str] = {}
    tops = {name for name in list(sys.modules) if "." not in name}
    for name in sorted(tops - sys.stdlib_module_names):
        # Not `getattr`: a module that loads parts of itself when they are asked for would begin to.
        version = getattr(sys.modules.get(name), "__dict__", {}).get("__version__")
        if isinstance(version, str):
            found[name] = version
    return found
