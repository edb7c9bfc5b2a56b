"""Empties a `functools.cache` when a variable has changed that its pickle, its class's subclasses or its keys reach.

Otherwise an old process and a new one would give different answers. A part of the program that tasks run (see
`runner.py`).
"""

from __future__ import annotations

import sys
from types import FunctionType, ModuleType

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from typing import Any

    from .marks import is_cache, is_users_module

    #: The ID of a scope, which is a dict of globals or a class, and a name in it.
    Variable = tuple[int, str]

#: The name that stands for all attributes of a class.
WHOLE_CLASS = ""
#: A cache whose keys lead to more objects than this is taken to depend on everything.
MAX_KEY_OBJECTS = 100_000
#: The decorators of methods that keep their function as `__func__`.
WRAPPERS = (classmethod, staticmethod)


class Caches:
    """The caches that have arrived by value, and the variables through which each can reach others."""

    def __init__(self, parts_of: Callable[[Any], list[Any]]) -> None:
        """`parts_of` lists the objects in a value's pickle, which ends at globals and at the attributes of classes."""
        import weakref

        self.parts_of = parts_of
        #: The variables that each cache names itself, and those that the value of each variable does.
        self.of_caches: weakref.WeakKeyDictionary[Any, set[Variable]] = weakref.WeakKeyDictionary()
        self.of_variables: dict[Variable, set[Variable]] = {}
        #: The variables that have changed since the caches were last emptied.
        self.changed: set[Variable] = set()
        #: The IDs of the classes that have first arrived since then. No cache has seen them.
        self.new_classes: set[int] = set()
        #: The classes that have each cache as a method.
        self.owners: weakref.WeakKeyDictionary[Any, list[type]] = weakref.WeakKeyDictionary()
        #: The names of the user's imported modules, and the number of all modules when they were listed.
        self.users_modules: list[str] = []
        self.module_count = 0

    def note(self, variable: Variable, code: list[Any], owner: type | None) -> None:
        """Takes note of a variable's new value, by the `code_in` its pickle. An attribute has an `owner`."""
        whole_class = variable[0], WHOLE_CLASS
        self.of_variables[variable] = named_variables(code)
        if owner is not None:
            self.of_variables.setdefault(whole_class, set()).add(variable)

        for cache in filter(is_cache, code):
            if cache not in self.of_caches:
                self.of_caches[cache] = named_variables(self.parts_of(cache))
            if owner is not None:
                # A method gets its class through its first argument.
                self.of_caches[cache].add(whole_class)
                if owner not in self.owners.setdefault(cache, []):
                    self.owners[cache].append(owner)

    def empty_outdated(self) -> None:
        """Empties the caches that reach a changed variable."""
        changed, self.changed = self.changed, set()
        new_classes, self.new_classes = self.new_classes, set()
        changed = {variable for variable in changed if variable[0] not in new_classes}
        if not changed:
            return

        for cache, owners in {**self.imported_caches(), **dict.fromkeys(self.of_caches, ()), **self.owners}.items():
            if not cache.cache_info().currsize:
                continue

            in_keys = code_in_keys(cache)
            subclasses = [kind for owner in owners for kind in subclasses_of(owner)]
            named = self.of_caches.get(cache, set()) | named_variables([*subclasses, *(in_keys or ())])
            if in_keys is None or not changed.isdisjoint(self.reached_from(named)):
                cache.cache_clear()

    def imported_caches(self) -> dict[Any, Sequence[type]]:
        """The caches in the user's imported modules, each with its class. Their keys may hold the script's code."""
        if self.module_count != len(sys.modules):
            self.module_count = len(sys.modules)
            self.users_modules = [name for name in list(sys.modules) if name != "__main__" and is_users_module(name)]

        found: dict[Any, Sequence[type]] = {}
        for name in self.users_modules:
            for value in list(getattr(sys.modules.get(name), "__dict__", {}).values()):
                if is_cache(value):
                    found[value] = ()
                elif issubclass(type(value), type) and value.__module__ == name:
                    methods = (one.__func__ if type(one) in WRAPPERS else one for one in vars(value).values())
                    getters = (one.fget if type(one) is property else one for one in methods)
                    found.update(dict.fromkeys(filter(is_cache, getters), (value,)))
        return found

    def reached_from(self, named: set[Variable]) -> set[Variable]:
        reached = set(named)
        pending = list(named)
        while pending:
            new = self.of_variables.get(pending.pop(), set()) - reached
            reached |= new
            pending += new
        return reached


def subclasses_of(kind: type) -> list[type]:
    direct: list[type] = type.__subclasses__(kind)
    return [*direct, *(below for one in direct for below in subclasses_of(one))]


def code_in_keys(cache: Any) -> list[Any] | None:
    """The functions and classes that a cache's keys are, contain or are instances of; none if there is too much."""
    import gc

    # The table has no public name. A bounded cache also shows its results, and one of them may be a dict.
    tables = [one for one in gc.get_referents(cache) if type(one) is dict and one is not vars(cache)]
    pending = [key for table in tables[-1:] for key in filter(gc.is_tracked, table)]
    seen: dict[int, Any] = {}
    while pending:
        one = pending.pop()
        kind = type(one)
        if id(one) in seen or issubclass(kind, ModuleType):
            continue
        if len(seen) == MAX_KEY_OBJECTS:
            return None

        seen[id(one)] = one
        if kind is FunctionType:
            pending += (one.__defaults__, one.__kwdefaults__, one.__closure__, vars(one))
        elif is_cache(one):
            pending.append(one.__wrapped__)
        elif not issubclass(kind, type):
            pending += (kind, *filter(gc.is_tracked, gc.get_referents(one)))
    return code_in(seen.values())


def code_in(parts: Iterable[Any]) -> list[Any]:
    """The functions, classes and caches among the parts of a pickle."""
    return [part for part in parts if issubclass(type(part), (FunctionType, type)) or is_cache(part)]


def named_variables(parts: Iterable[Any]) -> set[Variable]:
    """The globals that the functions among these parts use, and their classes."""
    named: set[Variable] = set()
    for part in parts:
        if type(part) is FunctionType:
            named.update((id(part.__globals__), name) for name in used_globals(part))
        elif issubclass(type(part), type):
            named.update((id(kind), WHOLE_CLASS) for kind in (*part.__mro__, type(part)))
    return named


def used_globals(function: Any) -> set[str]:
    return set(sys.modules["cloudpickle.cloudpickle"]._extract_code_globals(function.__code__))
