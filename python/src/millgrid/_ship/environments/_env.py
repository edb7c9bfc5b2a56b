"""The Python environment in which functions and programs run on workers."""

from __future__ import annotations

import dataclasses
import hashlib
import json
import os
import platform
import posixpath
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from ..._base import system
from ..._syntax._grammar import refuse
from . import _archive, _beside, _platforms
from ._installed import Installed, installed, normal
from .requirement_lines import anchored

#: Packages without which no call can run.
NEEDED = ("cloudpickle", "tblib")


@dataclass(frozen=True)
class Env:
    """A Python environment on the workers: the option `env` of jobs, executors, remote functions and Dask clusters.

    Made by `Env.current`, `Env.of` and `Env.venv`. Workers build an environment once, like that of
    `requirements=`, before the first task that needs it starts. They use `uv` if they have it, and otherwise pip.
    """

    #: Path of an interpreter that is there on the workers; empty: the environment is made.
    python: str = ""
    #: Lines for an installer, complete with all that they depend on: `name==version`, `name @ url`.
    pinned: tuple[str, ...] = ()
    #: Further lines, installed with what they depend on.
    requirements: tuple[str, ...] = ()
    #: Names of local packages, whose code is sent along.
    local: tuple[str, ...] = ()
    #: The code of these packages as it was when this was made, as a zip.
    code: bytes = field(default=b"", repr=False)
    #: Variables of the tasks: what the option `env` means where it is a mapping.
    variables: Mapping[str, str] = field(default_factory=dict, hash=False)
    #: Names of the modules and packages beside your script, whose code is sent along.
    modules: tuple[str, ...] = ()
    #: Their code, as a zip.
    modules_code: bytes = field(default=b"", repr=False)

    @classmethod
    def current(cls, *, exclude: Iterable[str] = (), extra: Iterable[str] = ()) -> Env:
        """The packages that are installed here now: the same versions are installed on the workers.

        The modules beside your script or notebook are sent along as code, and so are editable installs and packages
        from a local path, a git repository or a URL. Changes to that code after this call are not sent.

        Args:
            exclude: Names of packages or of your modules that workers don't need, or can't have.
            extra: Further requirements, e.g. `"polars>=1"`, installed with what they depend on.
        Raises:
            InvalidArgument: A package that is excluded isn't there, or is one that every call needs.
        """
        known = installed()
        exclude = list(exclude)
        skipped = {*known, *map(normal, exclude)}
        is_linux = platform.system() == "Linux"
        absent = set() if is_linux else set(_platforms.conditional_requirements(known).values())
        own = _beside.modules({_top_level(name) for one in known.values() for name in one.files})
        for name in exclude:
            if normal(name) in NEEDED:
                raise refuse("exclude", f"`{name}` is needed by every call")
            files = [file for file in own if _top_level(file) == name]
            for file in files:
                del own[file]
            if known.pop(normal(name), None) is None and not files and normal(name) not in absent:
                module = _top_level(os.path.basename(name.rstrip("/")))
                is_own = module in map(_top_level, own)
                hint = f'name your module as you import it: `exclude=["{module}"]`' if is_own else ""
                raise refuse("exclude", f"there is no package `{name}` here", hint)
        if not is_linux:
            known = {name: one for name, one in known.items() if not _platforms.NOT_FOR_LINUX.fullmatch(name)}
            needed = _platforms.conditional_requirements(known)
            extra = [*sorted(line for line, name in needed.items() if name not in skipped), *extra]
        local = {one.name: one for one in known.values() if not one.requirement}
        return cls(
            pinned=tuple(one.requirement for one in known.values() if one.requirement),
            requirements=tuple(map(_line_of, extra)),
            local=tuple(local),
            code=_code(local.values()),
            modules=tuple(sorted({_top_level(file) for file in own})),
            modules_code=_archive.pack(own),
        )

    @classmethod
    def of(cls, *requirements: str) -> Env:
        """An environment of these packages, their dependencies, and the packages that calls need.

        Args:
            requirements: As pip takes them: `"polars>=1"`, `"numpy==2.1.0"`. A local wheel, directory or
                `-r` file is sent with each job, as it is then.
        """
        known = installed()
        pinned = tuple(f"{name}=={known[name].version}" for name in NEEDED)
        return cls(pinned=pinned, requirements=tuple(map(_line_of, requirements)))

    @classmethod
    def venv(cls, path: str | os.PathLike[str]) -> Env:
        """An environment that is there on every worker, at this path.

        Raises:
            InvalidArgument: The path isn't absolute.
        """
        if not system.slashed(path).startswith("/"):
            raise refuse("env", f"`{os.fspath(path)}` is not absolute", "give its absolute path on the workers")
        return cls(python=posixpath.join(system.slashed(path), "bin", "python"))

    def with_variables(self, variables: Mapping[str, str]) -> Env:
        """The same environment, with more variables for its tasks."""
        return dataclasses.replace(self, variables={**self.variables, **variables})

    def __repr__(self) -> str:
        if self.python:
            return f"<Env {self.python}>"
        count = len(self.pinned) + len(self.requirements)
        sent = f", and code of {', '.join(self.local)}" if self.local else ""
        return f"<Env Python {_version().split()[1]}, {count} packages{sent}>"

    @property
    def is_made(self) -> bool:
        """Whether workers have to make the environment."""
        return bool(self.pinned or self.requirements)

    def lock(self) -> bytes:
        """The description from which workers build the environment, as JSON."""
        lock = {"python": _version(), "pinned": sorted(self.pinned), "requirements": list(self.requirements)}
        return json.dumps(lock, indent=0).encode()

    def key(self) -> str:
        """A hash of `lock`: environments with the same key are the same one."""
        return hashlib.sha256(self.lock()).hexdigest()[:20]


def _version() -> str:
    return f"{sys.implementation.name} {sys.version_info[0]}.{sys.version_info[1]}"


def _line_of(requirement: str | os.PathLike[str]) -> str:
    """A requirement that means the same in any directory. A `Path` is never the name of a package."""
    return anchored(requirement) if isinstance(requirement, str) else os.path.abspath(requirement)


def _top_level(file: str) -> str:
    return file.partition("/")[0].partition(".")[0]


def _code(local: Iterable[Installed]) -> bytes:
    return _archive.pack({name: path for one in local for name, path in one.files.items()})
