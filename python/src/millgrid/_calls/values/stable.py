"""Pickles that are the same in every run of a script, as the key of `reuse` needs them.

*Invariant*: these are the very pickles that tasks load, so a mistake here costs a hit, and can't cause a wrong one.
"""

from __future__ import annotations

import hashlib
import io
import os
import re
import sys
import threading
import weakref
from types import CodeType, FunctionType
from typing import Any, TypeVar

from cloudpickle import cloudpickle

from ..._worker.pickles import pickler_class

#: The functions by which cloudpickle makes a class, and the position of its random ID among their arguments.
_ID_POSITIONS = {"_make_skeleton_class": -2, "_make_skeleton_enum": -2, "_make_typevar": -1}
_CLASS_MAKERS = ("_make_skeleton_class", "_make_skeleton_enum")

#: The file of a cell in Jupyter or IPython. Its name changes with every edit of the cell, or with every run.
_CELL = re.compile(r"ipykernel_\d+[/\\]|ipython-input-\d")
#: A default's address or order in the signature that `dataclass` writes as a missing docstring.
_RANDOM_SIGNATURE = re.compile(r"\w+\(.*( at 0x|frozenset\(\{)")

#: A class keeps its first ID, so that a function and its arguments agree even if an attribute has changed between them.
_CLASS_IDS: weakref.WeakKeyDictionary[Any, str] = weakref.WeakKeyDictionary()
_LOCK = threading.RLock()


class InitializerPickler(pickler_class()):  # type: ignore[misc]
    """Gives an unchanged initializer the same pickle throughout this process, since another one needs new processes."""

    def reducer_override(self, one: Any) -> Any:
        reduced = super().reducer_override(one)
        if isinstance(reduced, tuple) and reduced[0].__name__ in _CLASS_MAKERS:
            _drop_slot_names(reduced[2])
        return reduced


class StablePickler(pickler_class()):  # type: ignore[misc]
    """Names classes by their definitions. All steps of a flow need this, since they pass instances to each other."""

    def reducer_override(self, one: Any) -> Any:
        if "_reduce_with_pickler" in vars(type(one)):
            # The options of a remote function are a pickle of their own, which must agree on the classes.
            return one._reduce_with_pickler(StablePickler)

        reduced = self.dispatch_table[TypeVar](one) if type(one) is TypeVar else super().reducer_override(one)
        position = _ID_POSITIONS.get(reduced[0].__name__) if isinstance(reduced, tuple) else None
        if position is None:
            return reduced

        make, arguments, *rest = reduced
        arguments = list(arguments)
        arguments[position] = self.class_id(one)
        if rest:
            _drop_slot_names(rest[0])
        return make, tuple(arguments), *rest

    def class_id(self, kind: Any) -> str:
        """The ID by which every process knows a class that travels by value."""
        with _LOCK:
            if kind not in _CLASS_IDS:
                _CLASS_IDS[kind] = _register(kind)
            return _CLASS_IDS[kind]


class ReusablePickler(StablePickler):
    """Also sorts sets, and leaves out the script's directory, which differs for each kernel of a notebook."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._sets: dict[int, _SortedSet] = {}

    def persistent_id(self, one: object) -> Any:
        # This is the only hook that sees a set. The runner takes such an ID for the object itself.
        if (type(one) is set or type(one) is frozenset) and _is_sortable(one):
            return self._sets.setdefault(id(one), _SortedSet(one))
        return None

    def reducer_override(self, one: Any) -> Any:
        if type(one) is CodeType:
            file = "<cell>" if _CELL.search(one.co_filename) else os.path.basename(one.co_filename)
            return self.dispatch_table[CodeType](one.replace(co_filename=file))

        reduced = super().reducer_override(one)
        if type(one) is FunctionType and reduced is not NotImplemented:
            # A function that uses `__file__` has it among its own globals too.
            module_globals = reduced[1][1]
            module_globals.pop("__file__", None)
        elif reduced is not NotImplemented and _has_random_docstring(one):
            attributes = reduced[2][0]
            attributes["__doc__"] = one.__name__
        return reduced


class _DefinitionPickler(ReusablePickler):
    def class_id(self, kind: Any) -> str:
        return ""


class _SortedSet:
    def __init__(self, members: set[Any] | frozenset[Any]) -> None:
        self._members = members

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self._members), (sorted(self._members, key=_sort_key),)


def _drop_slot_names(class_state: Any) -> None:
    """`copyreg` adds this attribute when the first instance is pickled."""
    class_state[0].pop("__slotnames__", None)


def _has_random_docstring(one: Any) -> bool:
    is_dataclass = isinstance(one, type) and "__dataclass_fields__" in vars(one)
    return is_dataclass and _RANDOM_SIGNATURE.match(str(one.__doc__)) is not None


def _is_sortable(members: set[Any] | frozenset[Any]) -> bool:
    """Plain objects would be sorted by address. They may also refer to their set, which only `pickle` handles."""
    kinds: set[Any] = set(map(type, members))
    return all(kind.__repr__ is not object.__repr__ for kind in kinds)


def _sort_key(member: object) -> str:
    if type(member) is tuple:
        return repr(list(map(_sort_key, member)))
    return repr(sorted(map(_sort_key, member)) if type(member) is frozenset else member)


def _register(kind: Any) -> str:
    """Derives a class's ID, under which results then find it."""
    file = io.BytesIO()
    _DefinitionPickler(file, 5).dump(kind)
    class_id = hashlib.sha256(file.getbuffer()).hexdigest()[:32]

    known = cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID
    if not _replaces_its_equals(kind):
        while class_id in known:
            class_id += "+"
    known[class_id] = kind
    return class_id


def _replaces_its_equals(kind: Any) -> bool:
    """A cell that runs again replaces its class, whereas a factory may make several equal ones."""
    # Equal named tuples are interchangeable, and pandas makes one for each `itertuples`.
    if type(kind) is TypeVar or kind.__bases__ == (tuple,):
        return True

    found: Any = sys.modules.get(kind.__module__)
    for name in kind.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is kind
