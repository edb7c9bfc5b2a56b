"""The option `ship` and those that choose an environment, which programs, functions and Dask workers share."""

from __future__ import annotations

import os
import sys
import uuid
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Any, TypeVar, cast

from ..._base._warnings import warn
from ..._base._wire import jobs
from ..._syntax._grammar import refuse
from .._files import MAX_LOCAL_FILE_BYTES, Store, add_file
from ..archives import Archives
from . import _archive, _manifests
from ._env import Env

#: The path of the requirements file in a task's directory, unless it is part of the project.
_REQUIREMENTS = ".millgrid/requirements.txt"

_Options = TypeVar("_Options", bound=Mapping[str, Any])


@dataclass(frozen=True)
class Module:
    """A module, a package or a folder of code in the list of `ship`."""

    #: The name of its file or directory in a task. The path may be that of a link's target.
    name: str
    path: Path

    def files(self) -> dict[str, Path]:
        """Its files, by their names in an archive."""
        return _archive.below(self.path, self.name)


@dataclass(frozen=True)
class Project:
    """The code and the Python environment that a job's options ask for."""

    #: The directory that tasks start in a copy of.
    directory: Path | None
    #: Modules and packages that tasks can import.
    modules: tuple[Module, ...]
    #: None if the option `env` only sets variables.
    env: Env | None
    variables: Mapping[str, str]
    uv: bool
    requirements: Path | None
    extras: tuple[str, ...]
    groups: tuple[str, ...]
    package: str
    conda: Path | None
    #: The name of the pixi environment; empty without `pixi`.
    pixi: str
    #: Whether the environment is built again, or the name under which several jobs share such a build.
    fresh_env: bool | str
    #: The directory to which the paths in the lists of `env` are relative; empty for the current one.
    start: str

    @classmethod
    def of(cls, options: Mapping[str, Any], start: str = "") -> Project:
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
        if not isinstance(pixi := options.get("pixi", False), bool):
            raise refuse(
                "pixi", f"{pixi!r} is not a bool", "write `pixi=True`, and name an environment with `pixi_env=`"
            )
        if not isinstance(conda := options.get("conda"), str | os.PathLike | None):
            raise refuse("conda", f"{conda!r} is not the path of a file", "write `conda='environment.yml'`")
        for name, tool in (("extras", "uv"), ("groups", "uv"), ("package", "uv"), ("pixi_env", "pixi")):
            if options.get(name) and not options.get(tool):
                raise refuse(name, f"it selects a part of a {tool} project", f"use it with `{tool}=True`")
        is_directory = isinstance(ship, str | os.PathLike)
        if is_directory and not os.fspath(ship):
            raise refuse("ship", "the path is empty", "write `ship='.'` for the current directory")
        project = cls(
            directory=Path(ship).expanduser().absolute() if is_directory else None,
            modules=() if is_directory else modules_of(ship),
            env=env if isinstance(env, Env) else None,
            variables=env.variables if isinstance(env, Env) else env,
            uv=uv,
            requirements=None if listed is None else Path(listed).absolute(),
            extras=_names("extras", options.get("extras") or ()),
            groups=_names("groups", options.get("groups") or ()),
            package=_name("package", options.get("package") or ""),
            conda=None if conda is None else Path(conda).absolute(),
            pixi=_name("pixi_env", options.get("pixi_env") or "default") if pixi else "",
            fresh_env=options.get("fresh_env") or False,
            start=start,
        )
        chosen = {
            "env": project.env and (project.env.is_made or project.env.python),
            "uv": uv,
            "requirements": listed,
            "conda": conda,
            "pixi": pixi,
            "python": options.get("python"),
        }
        if len(given := [name for name, value in chosen.items() if value]) > 1:
            raise refuse(given[1], f"`{given[0]}` already chooses the Python environment", "give one of the two")
        if uv and not (project.directory and (project.directory / "pyproject.toml").is_file()):
            raise refuse("uv", "it needs a shipped directory with a `pyproject.toml`", "add `ship='path/to/project'`")
        if pixi and not project.directory:
            raise refuse("pixi", "there is no project to build", "add `ship='path/to/project'`")
        if project.directory is not None and options.get("chdir"):
            raise refuse("chdir", "tasks start in their copy of the shipped directory", "give `ship` or `chdir`")
        project._check_fresh_env()
        return project

    def _check_fresh_env(self) -> None:
        if not isinstance(self.fresh_env, bool | str):
            raise refuse("fresh_env", f"{self.fresh_env!r} is neither a bool nor a name", "write `fresh_env=True`")

        has_environment = self.is_built_by_worker or (self.env is not None and self.env.is_made)
        if self.fresh_env and not has_environment:
            hint = "use it with `uv`, `requirements`, `conda`, `pixi` or an `Env` of packages"
            raise refuse("fresh_env", "there is no environment to build", hint)

    @property
    def is_built_by_worker(self) -> bool:
        """Whether the worker builds an environment before the task starts, and puts its `python` on the PATH."""
        return bool(self.uv or self.requirements or self.conda or self.pixi)

    def add_to(self, spec: jobs.JobSpec, archives: Archives, store: Store, *, same_python: bool) -> None:
        """Adds the directory, and the environment that its files define.

        Args:
            same_python: The environment needs this interpreter's minor version, because tasks exchange pickles with it.
        """
        if self.is_built_by_worker:
            for warning in self._add_environment(spec, store):
                warn(warning)
        if self.fresh_env:
            spec.fresh_environment.SetInParent()
        if isinstance(self.fresh_env, str):
            spec.fresh_environment.build_id = self.fresh_env
        if self.fresh_env and spec.reuse:
            problem = "`reuse` still takes results that were made with the earlier packages"
            warn(f"{problem}; leave it out to run all tasks again")
        if same_python and (self.uv or self.requirements):
            spec.python_environment.python = "{}.{}".format(*sys.version_info[:2])
        if self.directory is not None:
            archives.add_project(spec, self.directory)

    def _add_environment(self, spec: jobs.JobSpec, store: Store) -> list[str]:
        """Returns warnings."""
        wanted, notes = spec.python_environment, list[str]()
        wanted.SetInParent()
        wanted.extras.extend(self.extras)
        wanted.groups.extend(self.groups)
        wanted.package, wanted.pixi = self.package, self.pixi
        if self.requirements:
            wanted.requirements = self._place(spec, "requirements", self.requirements, _REQUIREMENTS, store)
            notes += _manifests.listed(self.requirements, wanted.requirements, self.directory)
        elif self.conda:
            # The name tells micromamba the file's format.
            wanted.conda = self._place(spec, "conda", self.conda, f".millgrid/{self.conda.name}", store)
            notes += _manifests.listed(self.conda, wanted.conda, self.directory)
        elif self.directory:
            notes += (_manifests.pixi if self.pixi else _manifests.uv)(self.directory.resolve())
        if (self.conda or self.pixi) and spec.resources.gpus and "CONDA_OVERRIDE_CUDA" not in spec.env:
            hint = "name the driver's version, e.g. `env={'CONDA_OVERRIDE_CUDA': '12.8'}`"
            notes.append(f"a build may not see the GPUs, and then finds no packages for CUDA; {hint}")
        return notes

    def _place(self, spec: jobs.JobSpec, option: str, file: Path, elsewhere: str, store: Store) -> str:
        """The path of a file in a task's directory. One that isn't part of the project is sent to `elsewhere`."""
        try:
            content = file.read_bytes()
        except OSError as error:
            raise refuse(option, f"can't read `{file}`: {error.strerror}") from error
        # In the project it keeps its place, so that `-r base.txt` and `-e .` work.
        inside = self.inside(str(file))
        # It is sent by itself too, since the project's rules may leave it out.
        is_input = any(one.path == inside for one in spec.files)
        if inside is None or (len(content) <= MAX_LOCAL_FILE_BYTES and not is_input):
            add_file(spec, inside or elsewhere, content, store)
        return inside or elsewhere

    def inside(self, path: str) -> str | None:
        """A local path relative to the shipped directory; none if it is elsewhere."""
        local, root = Path(path).resolve(), self.directory and self.directory.resolve()
        return local.relative_to(root).as_posix() if root and local.is_relative_to(root) else None

    def zipped_modules(self) -> bytes:
        """A zip of the modules and packages, each below its own name; empty if there are none."""
        files: dict[str, Path] = {}
        for module in self.modules:
            if not module.path.exists():
                hint = "name a module, a package or a folder of Python code"
                raise refuse("ship", f"there is no `{module.path}`", hint)
            files.update(module.files())
        return _archive.pack(files)


def with_one_fresh_build(options: _Options, name: str = "") -> _Options:
    """Options for several jobs, in which `fresh_env=True` stands for one build that all of them share."""
    if options.get("fresh_env") is not True:
        return options
    return cast(_Options, {**options, "fresh_env": name or uuid.uuid4().hex})


def _names(option: str, value: object) -> tuple[str, ...]:
    listed = value.split(",") if isinstance(value, str) else value if isinstance(value, Iterable) else [value]
    return tuple(_name(option, one) for one in listed)


def _name(option: str, value: object) -> str:
    if not isinstance(value, str):
        raise refuse(option, f"{value!r} is not a name", "give a string")
    return value


def modules_of(ship: object) -> tuple[Module, ...]:
    """The modules that `ship` lists. Raises `InvalidArgument` if it is no such list."""
    listed = [ship] if isinstance(ship, ModuleType) else ship
    if not isinstance(listed, Iterable):
        raise refuse("ship", f"{ship!r} is neither a directory nor a list of modules", "e.g. `ship='.'`")
    return tuple(map(_module, listed))


def _module(one: object) -> Module:
    if isinstance(one, Module):
        return one
    if isinstance(one, ModuleType):
        one = next(iter(getattr(one, "__path__", ())), None) or getattr(one, "__file__", None) or one
    if not isinstance(one, str | os.PathLike):
        raise refuse("ship", f"{one!r} is neither a path nor a module with a file", "e.g. `ship=[my_module, 'lib']`")
    return Module(Path(one).name, Path(one))
