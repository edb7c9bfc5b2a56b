"""The options of calls as a value, which no later change to the user's dicts and lists reaches."""

from __future__ import annotations

import os
from collections.abc import Collection, Hashable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import PurePath
from typing import Any, cast

from .._base._wire import jobs
from .._options import _names
from .._options._spec import resources, word
from .._ship.environments._env import Env
from .._ship.environments.project import modules_of
from .._ship.environments.requirement_lines import NamedPath
from . import reuse
from .payload import CallOptions
from .processes import has_own_files

#: These options are fixed by a pickle instead.
_PICKLED = ("initializer", "initargs")
#: These are meant for a call, and hold for a task.
_OF_ONE_CALL = ("time", "retries", "at_most_once", "max_failures", "max_tasks_per_child", "fresh")
_SCALARS = {type(None), bool, int, float, str}


@dataclass(frozen=True)
class FixedOptions:
    """A copy of all options but the initializer. Equal ones mean the same in the same directory at the same time."""

    key: Hashable
    #: Its paths may be relative, and its jobs may be names: see `CallSetup.resolved_options`.
    given: CallOptions = field(compare=False)

    @staticmethod
    def of(options: CallOptions) -> FixedOptions:
        """Copies options, and doesn't check them."""
        if not options:
            return _NO_OPTIONS

        keep_iterators(options)
        given = {name: _copy(value) for name, value in options.items() if name not in _PICKLED and name != "env"}
        if "env" in options:
            given["env"] = _copy_of_env(options["env"])
        return FixedOptions(_key(given), cast(CallOptions, given))

    @cached_property
    def has_single_calls(self) -> bool:
        """Whether an executor's task has one call, unless the user sets `chunksize`."""
        return any(map(self.given.get, _OF_ONE_CALL))

    @cached_property
    def has_own_files(self) -> bool:
        """Whether each call has files of its own. The calls of a task share its directory, so it has only one."""
        return has_own_files(self.given)

    @cached_property
    def reuses(self) -> bool:
        """The option `reuse`."""
        return bool(self.given.get("reuse"))

    @cached_property
    def pickler(self) -> Any:
        """The class that pickles the functions and arguments of such calls outside a flow."""
        return reuse.pickler_of(self.given)

    @cached_property
    def resources(self) -> jobs.Resources:
        """The resources of one task."""
        return resources(self.given)

    @cached_property
    def job_names(self) -> tuple[str, ...]:
        """The names by which dependencies and inputs give jobs."""
        return _names.names_in(self.given)

    @cached_property
    def paths(self) -> tuple[tuple[str, str], ...]:
        """The local paths outside `inputs`, each behind its option's name, or `module` for one in a list of `ship`."""
        given: Mapping[str, Any] = self.given
        single = [(name, given.get(name)) for name in ("ship", "requirements", "conda")]
        paths = [(name, os.fspath(path)) for name, path in single if path and isinstance(path, str | PurePath)]

        if isinstance(ship := given.get("ship", ""), str | PurePath):
            ship = ()
        paths += [("module", os.fspath(module.path)) for module in modules_of(ship)]

        if isinstance(env := given.get("env"), Env):
            lines = (line for text in env.requirements for line in text.splitlines())
            paths += [("env", named.path) for named in map(NamedPath.on, lines) if named]
        return tuple(paths)

    @cached_property
    def ships_directory(self) -> bool:
        """Whether `ship` is a directory, which is then the first of `paths`."""
        return any(option == "ship" for option, _ in self.paths)

    @cached_property
    def is_self_contained(self) -> bool:
        """Whether the options mean the same in any directory and at any time."""
        return not (self.paths or self.job_names or "inputs" in self.given or "at" in self.given)


_NO_OPTIONS = FixedOptions((), {})


def keep_iterators(options: CallOptions) -> None:
    """Replaces each iterator by a list, since it would be empty at the next submit. Some options refuse one instead."""
    options_by_name: Any = options
    for name, value in options.items():
        if hasattr(type(value), "__next__") and name not in _PICKLED and name not in _names.DEPENDENCIES:
            options_by_name[name] = list(options_by_name[name])


def _copy(value: Any) -> Any:
    if type(value) in _SCALARS or isinstance(value, str | bytes | PurePath):
        return value
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if isinstance(value, Mapping):
        return {name: _copy(one) for name, one in value.items()}
    return [_copy(one) for one in value] if isinstance(value, Collection) else value


def _copy_of_env(env: Any) -> Any:
    """Any object can be a variable's value, so only its text is a copy."""
    if isinstance(env, Env):
        return replace(env, variables=_copy_of_env(env.variables))
    if not hasattr(env, "items"):
        return env
    return {name: value if type(value) is str else word(value) for name, value in env.items()}


def _key(copy: Any) -> Any:
    """Unlike `==`, this tells `1` from `True`, and the equal outputs of two steps of a flow apart."""
    kind = type(copy)
    if kind is str:
        return copy
    if kind is dict:
        return kind, *[(name, _key(one)) for name, one in copy.items()]
    if kind is list:
        return kind, *map(_key, copy)
    if kind in _SCALARS:
        return kind, copy
    if isinstance(copy, Env):
        return copy, _key(copy.variables)
    if isinstance(copy, str):
        return copy, getattr(copy, "job", None)
    return kind, copy if isinstance(copy, Hashable) else id(copy)
