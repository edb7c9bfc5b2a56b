"""The options `ship`, `uv` and `requirements`, which programs, functions and Dask workers share."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Any

from .. import _archive
from .._env import Env
from .._files import Store, add_file
from .._grammar import refuse
from .._wire import jobs
from .archives import Archives

#: The path of the requirements file in a task's directory, unless it is part of the project.
_REQUIREMENTS = ".millgrid/requirements.txt"


@dataclass(frozen=True)
class Project:
    """The code and the Python environment that a job's options ask for."""

    #: The directory that tasks start in a copy of.
    directory: Path | None
    #: Modules and packages that tasks can import.
    modules: tuple[Path, ...]
    #: None if the option `env` only sets variables.
    env: Env | None
    variables: Mapping[str, str]
    uv: bool
    requirements: Path | None

    @classmethod
    def of(cls, options: Mapping[str, Any]) -> Project:
        """Checks the options, and reads no file.

        Raises:
            InvalidArgument: An option isn't valid, or two exclude one another.
        """
        ship, env, listed = options.get("ship", ()), options.get("env", {}), options.get("requirements")
        if not isinstance(env, Env) and not hasattr(env, "items"):
            raise refuse("env", f"{env!r} is neither an `Env` nor a mapping of variables", "e.g. `Env.current()`")
        if not isinstance(listed, str | os.PathLike | None):
            hint = "to list packages, write `env=Env.of('numpy', 'pandas')`"
            raise refuse("requirements", f"{listed!r} is not the path of a requirements file", hint)
        if not isinstance(uv := options.get("uv", False), bool):
            raise refuse("uv", f"{uv!r} is not a bool", "write `ship='.', uv=True`")
        is_directory = isinstance(ship, str | os.PathLike)
        if is_directory and not os.fspath(ship):
            raise refuse("ship", "the path is empty", "write `ship='.'` for the current directory")
        project = cls(
            directory=Path(ship).expanduser().absolute() if is_directory else None,
            modules=() if is_directory else _module_paths(ship),
            env=env if isinstance(env, Env) else None,
            variables=env.variables if isinstance(env, Env) else env,
            uv=uv,
            requirements=None if listed is None else Path(listed).absolute(),
        )
        chosen = {
            "env": project.env and (project.env.is_made or project.env.python),
            "uv": uv,
            "requirements": listed,
            "python": options.get("python"),
        }
        if len(given := [name for name, value in chosen.items() if value]) > 1:
            raise refuse(given[1], f"`{given[0]}` already chooses the Python environment", "give one of the two")
        if uv and not (project.directory and (project.directory / "pyproject.toml").is_file()):
            raise refuse("uv", "it needs a shipped directory with a `pyproject.toml`", "add `ship='path/to/project'`")
        if project.directory is not None and options.get("chdir"):
            raise refuse("chdir", "tasks start in their copy of the shipped directory", "give `ship` or `chdir`")
        return project

    @property
    def is_built_by_worker(self) -> bool:
        """Whether the worker builds an environment before the task starts, and puts its `python` on the PATH."""
        return self.uv or self.requirements is not None

    def add_to(self, spec: jobs.JobSpec, archives: Archives, store: Store, *, same_python: bool) -> None:
        """Adds the directory, and the environment of `uv` or `requirements`.

        Args:
            same_python: The environment needs this interpreter's minor version, because tasks exchange pickles with it.
        """
        if self.requirements is not None:
            self._add_requirements(spec, self.requirements, store)
        if self.is_built_by_worker:
            spec.python_environment.SetInParent()
            spec.python_environment.python = "{}.{}".format(*sys.version_info[:2]) if same_python else ""
        if self.directory is not None:
            archives.add_project(spec, self.directory)

    def _add_requirements(self, spec: jobs.JobSpec, file: Path, store: Store) -> None:
        try:
            content = file.read_bytes()
        except OSError as error:
            raise refuse("requirements", f"can't read `{file}`: {error.strerror}") from error
        # In the project it keeps its place, so that `-r base.txt` and `-e .` work.
        inside = self.inside(str(file))
        if inside is None:
            add_file(spec, _REQUIREMENTS, content, store)
        spec.python_environment.requirements = inside or _REQUIREMENTS

    def inside(self, path: str) -> str | None:
        """A local path relative to the shipped directory; none if it is elsewhere."""
        local, root = Path(path).resolve(), self.directory and self.directory.resolve()
        return local.relative_to(root).as_posix() if root and local.is_relative_to(root) else None

    def zipped_modules(self) -> bytes:
        """A zip of the modules and packages, each below its own name; empty if there are none."""
        files: dict[str, Path] = {}
        for path in self.modules:
            if not path.exists():
                raise refuse("ship", f"there is no `{path}`", "name a module, a package or a folder of Python code")
            files.update(_archive.below(path))
        return _archive.pack(files)


def _module_paths(ship: object) -> tuple[Path, ...]:
    listed = [ship] if isinstance(ship, ModuleType) else ship
    if not isinstance(listed, Iterable):
        raise refuse("ship", f"{ship!r} is neither a directory nor a list of modules", "e.g. `ship='.'`")
    return tuple(map(_module_path, listed))


def _module_path(one: object) -> Path:
    if isinstance(one, ModuleType):
        one = next(iter(getattr(one, "__path__", ())), None) or getattr(one, "__file__", None) or one
    if not isinstance(one, str | os.PathLike):
        raise refuse("ship", f"{one!r} is neither a path nor a module with a file", "e.g. `ship=[my_module, 'lib']`")
    return Path(one)
