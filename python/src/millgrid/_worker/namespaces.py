"""Gives the functions that arrive by value one set of globals for the life of their process.

Each pickle carries the client's values of the globals that it uses. One is assigned only if it differs from the value
that last *arrived* under its name, so a client's `MODEL = None` doesn't replace the model that a call has loaded. The
attributes of classes follow the same rule.

A part of the program that tasks run (see `runner.py`).
"""

from __future__ import annotations

import sys
from types import CodeType, FunctionType, ModuleType, SimpleNamespace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

    from .caches import Caches, Variable, code_in, used_globals
    from .marks import is_cache, is_users_module, mark_of, marks_of
    from .pickles import INLINE_BYTES, PICKLERS, copier, dumps_by_value, pickler_class

#: Equal objects of one of these types are interchangeable.
PLAIN_TYPES = {type(None), bool, int, str, bytes}
#: Python gives a class these by itself, and they come and go in its pickles.
PYTHONS_ATTRIBUTES = {
    "__doc__",
    "__module__",
    "__slotnames__",
    "__annotations__",
    "__annotations_cache__",
    "__annotate_func__",
}
#: Runs in a spawned process, whose `sys.path` isn't set yet. The script's globals are unpickled on their first use.
SPAWNED_MAIN = """
import pickle, sys
main = sys.modules["__main__"]

def find(name):
    if name.startswith("__"):
        raise AttributeError(name)
    del main.__getattr__
    vars(main).update(pickle.loads(data))
    return getattr(main, name)

main.__getattr__ = find
"""


class Namespaces:
    """The scopes of one process, and what has arrived for them."""

    def __init__(self) -> None:
        import weakref

        self.by_module: dict[str, dict[str, Any]] = {}
        self.scopes: dict[int, Any] = {}
        self.arrivals: dict[Variable, Arrival] = {}
        #: The mark of each variable when it was last assigned from a pickle.
        self.marks: dict[Variable, object] = {}
        #: The variables that the initializer has changed. No pickle replaces them.
        self.pinned: set[Variable] = set()
        #: Whether a function of one of the user's imported modules uses that module's own globals.
        self.joins_modules = False
        self.functions: weakref.WeakSet[Any] = weakref.WeakSet()
        #: The number of assignments so far.
        self.version = 0
        #: Keeps this program's module alive once the script's has replaced it.
        self.program = sys.modules["__main__"]
        self.digester = digester_class(self)
        self.caches = Caches(lambda value: Arrival(value, self).parts)
        PICKLERS.append(result_pickler_class(self))

    def of_module(self, base: dict[str, Any]) -> dict[str, Any]:
        """The globals of the module that `base` names."""
        name = base["__name__"]
        if name in self.by_module:
            return self.by_module[name]
        if name != "__main__" and self.joins_modules and is_users_module(name):
            return vars(sys.modules[name])

        module = ModuleType(name)
        scope = self.by_module[name] = self.scopes[id(vars(module))] = vars(module)
        scope.update(base)
        if name == "__main__":
            spec_name = MainName(f"{base.get('__package__') or ''}.__main__".lstrip("."))
            spec_name.namespaces = self
            module.__spec__ = sys.modules["_frozen_importlib"].ModuleSpec(spec_name, None)
            sys.modules[name] = module
        return scope

    def lasts(self, scope: dict[str, Any]) -> bool:
        """Whether later pickles get these same globals. Generated methods may have new ones each time."""
        module = sys.modules.get(scope.get("__name__", ""))
        return id(scope) in self.scopes or getattr(module, "__dict__", None) is scope

    def assign(self, variable: Variable, arrival: Arrival) -> None:
        scope, name = self.scopes[variable[0]], variable[1]
        earlier = self.arrivals.get(variable)
        self.arrivals[variable] = arrival
        self.version += 1
        if variable in self.pinned:
            return

        # Python adds names such as `__slotnames__` to the client's classes by itself.
        is_pythons = name.startswith("__") and type(arrival.value) is not FunctionType
        has_changed = earlier.digest != arrival.digest if earlier else not is_pythons
        if has_changed:
            self.caches.changed.add(variable)
        self.caches.note(variable, arrival.code, None if isinstance(scope, dict) else scope)

        if isinstance(scope, dict):
            scope[name] = arrival.value
        elif vars(scope).get(name, self) is not arrival.value:
            setattr(scope, name, arrival.value)
        self.marks[variable] = mark_of(arrival.value)

    def delete(self, variable: Variable) -> None:
        """Removes a variable that the client no longer has, if it has arrived before."""
        if variable not in self.arrivals or variable in self.pinned:
            return

        scope, name = self.scopes[variable[0]], variable[1]
        if isinstance(scope, dict):
            scope.pop(name, None)
        elif name in vars(scope):
            delattr(scope, name)
        del self.arrivals[variable]
        self.marks.pop(variable, None)
        self.caches.changed.add(variable)
        self.version += 1

    def delete_globals(self, function: Any, sent: Mapping[str, Any]) -> None:
        """Removes the globals that a function uses, and that didn't come with it."""
        number = id(function.__globals__)
        # Telling globals from attributes takes long.
        if missing := {name for name in names_in(function.__code__) - sent.keys() if (number, name) in self.arrivals}:
            for name in missing & used_globals(function):
                self.delete((number, name))

    def changed(self) -> set[Variable]:
        """The variables that code in this process has set or filled."""
        found = set()
        for number, scope in self.scopes.items():
            values = scope if isinstance(scope, dict) else vars(scope)
            for name, mark in marks_of(values).items():
                arrival = self.arrivals.get((number, name))
                # A class that arrived is a scope itself.
                is_scope = arrival and arrival.value is values[name] and id(arrival.value) in self.scopes
                if not is_scope and mark != self.marks.get((number, name)):
                    found.add((number, name))
        return found

    def pin(self, initializer: Any) -> None:
        """Protects the variables that the initializer has set or filled."""
        self.pinned = {variable for variable in self.changed() if not self.is_arrived_cache(variable)}
        if type(initializer) is FunctionType:
            import dis

            # It may have assigned the very object that arrived.
            stores = (one for one in dis.get_instructions(initializer) if one.opname == "STORE_GLOBAL")
            self.pinned.update((id(initializer.__globals__), one.argval) for one in stores)
        self.pinned.update(filter(self.is_filled, self.arrivals.keys() - self.pinned))

    def is_arrived_cache(self, variable: Variable) -> bool:
        """Whether a variable still holds the `functools.cache` that arrived, which any call can fill again."""
        scope, arrival = self.scopes[variable[0]], self.arrivals.get(variable)
        value = (scope if isinstance(scope, dict) else vars(scope)).get(variable[1])
        return arrival is not None and value is arrival.value and is_cache(value)

    def is_filled(self, variable: Variable) -> bool:
        """Whether a variable differs from what arrived. Unlike a mark, this sees into arrays and libraries' objects."""
        scope, arrival = self.scopes[variable[0]], self.arrivals[variable]
        value = (scope if isinstance(scope, dict) else vars(scope)).get(variable[1])
        return value is not arrival.value or Arrival(value, self).digest != arrival.digest

    def as_arrived(self, scope: object, values: Mapping[str, Any]) -> dict[str, Any]:
        """These variables as the client sent them, without those that it never sent."""
        arrivals = {name: self.arrivals.get((id(scope), name)) for name in values}
        return {name: one.copy() if one.copy else one.value for name, one in arrivals.items() if one}


class MainName(str):
    """The name in the spec of `__main__`, which `multiprocessing` pickles for each process that it spawns.

    With this name the process doesn't run the client's script, which may be missing here. Unpickling the name gives
    it the script's functions instead.
    """

    namespaces: Namespaces

    def __reduce_ex__(self, protocol: object) -> Any:
        scope = self.namespaces.by_module["__main__"]
        try:
            data = dumps_by_value(self.namespaces.as_arrived(scope, scope))
        except Exception:
            # The process may need none of the script's functions.
            return str, (str(self),)
        return eval, ("exec(code) or name", {"code": SPAWNED_MAIN, "data": data, "name": str(self)})


class Arrival:
    """A value from a pickle, before any call has seen it."""

    def __init__(self, value: Any, namespaces: Namespaces) -> None:
        self.value = value
        #: The value and the objects in it whose identity may matter. Equal digests mean corresponding parts.
        self.parts: list[Any] = []
        #: The functions, classes and caches among them, once the value is to be assigned.
        self.code: list[Any] = []
        #: The size of its pickle, if that was needed.
        self.size = 0
        #: Makes a copy of a small value as it arrived.
        self.copy: Callable[[], Any] | None = None
        self.digest: object = (type(value), value)
        if not is_plain(value):
            self.parts.append(value)
            self.digest = self.digest_of_object(namespaces)

    def digest_of_object(self, namespaces: Namespaces) -> object:
        value = self.value
        if type(value) is FunctionType and not any(function_state(value)) and namespaces.lasts(value.__globals__):
            return value.__code__, value.__doc__, id(value.__globals__)

        import hashlib

        digest = hashlib.blake2b()

        def write(data: Any) -> None:
            view = data.raw() if hasattr(data, "raw") else data
            self.size += len(view)
            digest.update(view)

        digester = namespaces.digester(SimpleNamespace(write=write), 5)
        digester.parts = self.parts
        try:
            digester.dump(value)
        except Exception:
            # A value that can't be compared counts as changed.
            return object()
        return digest.digest()

    def relink(self, twins: Mapping[int, Any]) -> None:
        """Makes the value refer to the objects that stay, in place of their new copies."""
        if all(twins.get(id(part), part) is part for part in self.parts):
            return

        old = self.value
        self.value = twins[id(old)] if id(old) in twins else copier(old, twins)()
        self.parts = [self.value if part is old else twins.get(id(part)) for part in self.parts]


class Delivery:
    """The variables in one pickle. They are compared at its end, since a value in a cycle is incomplete before."""

    def __init__(self, namespaces: Namespaces) -> None:
        self.namespaces = namespaces
        self.bases: dict[str, dict[str, Any]] = {}
        self.pending: dict[Variable, Any] = {}
        self.functions: list[Any] = []

    def intercept(self, name: str, original: Any) -> Any:
        """The replacement for one of cloudpickle's functions."""
        hooks: dict[str, Callable[..., Any]] = {
            "_make_function": self.make_function,
            "_function_setstate": self.fill_function,
            "_class_setstate": self.fill_class,
        }
        return (lambda *arguments: hooks[name](original, *arguments)) if name in hooks else original

    def make_function(self, make: Any, code: Any, base: dict[str, Any], *others: Any) -> Any:
        # Generated code may have globals without a name, or other globals under the same name.
        name = base.get("__name__")
        if name and self.bases.setdefault(name, base) is base:
            base = self.namespaces.of_module(base)

        function = make(code, base, *others)
        self.functions.append(function)
        self.namespaces.functions.add(function)
        return function

    def fill_function(self, fill: Any, function: Any, state: Any) -> None:
        scope = function.__globals__
        values, state[1]["__globals__"] = state[1]["__globals__"], {}
        fill(function, state)
        self.namespaces.delete_globals(function, values)

        for name, value in values.items():
            # Unpickling may call the function.
            scope.setdefault(name, value)
            if id(scope) in self.namespaces.scopes:
                self.offer((id(scope), name), value)

    def fill_class(self, fill: Any, kind: type, state: Any) -> type:
        attributes = dict(state[0])
        # These are the virtual subclasses of an abstract class.
        subclasses = attributes.pop("_abc_impl", None)
        if id(kind) in self.namespaces.scopes:
            fill(kind, ({"_abc_impl": subclasses}, {}))
            for name in vars(kind).keys() - attributes.keys() - PYTHONS_ATTRIBUTES:
                self.namespaces.delete((id(kind), name))
        else:
            fill(kind, state)
            self.namespaces.scopes[id(kind)] = kind
            self.namespaces.caches.new_classes.add(id(kind))
            self.namespaces.marks.update({(id(kind), name): mark for name, mark in marks_of(vars(kind)).items()})

        for name, value in attributes.items():
            self.offer((id(kind), name), value)
        return kind

    def offer(self, variable: Variable, value: Any) -> None:
        if not is_plain(value):
            self.pending[variable] = value
            return

        known = self.namespaces.arrivals.get(variable)
        if known is None or known.digest != (type(value), value):
            self.namespaces.assign(variable, Arrival(value, self.namespaces))

    def finish(self, loaded: Any) -> Any:
        """Assigns the variables that have changed, and returns what stands for the unpickled object."""
        is_function = type(uncached(loaded)) is FunctionType
        if is_function:
            self.offer_function(loaded)

        # For each new copy of an unchanged object, by its ID: the object that stays.
        twins: dict[int, Any] = {}
        arrivals = {variable: Arrival(value, self.namespaces) for variable, value in self.pending.items()}
        changed = [variable for variable, arrival in arrivals.items() if not self.pair(variable, arrival, twins)]

        for function in self.functions:
            relink_function(function, twins)
        for variable in changed:
            arrival = arrivals[variable]
            if 0 < arrival.size <= INLINE_BYTES:
                arrival.copy = copier(arrival.value)
            arrival.code = code_in(arrival.parts)
            arrival.relink(twins)
            self.namespaces.assign(variable, arrival)

        self.namespaces.caches.empty_outdated()
        self.pending, self.functions = {}, []
        return twins.get(id(loaded), loaded) if is_function else loaded

    def offer_function(self, called: Any) -> None:
        """Makes a called function a global too, unless its name belongs to something else, such as a wrapper."""
        function = uncached(called)
        scope, name = function.__globals__, function.__qualname__
        if id(scope) not in self.namespaces.scopes or not name.isidentifier():
            return

        present = scope.get(name, called)
        is_alike = type(present) is type(called) and type(uncached(present)) is FunctionType
        if is_alike and uncached(present).__code__.co_name == function.__code__.co_name:
            self.pending.setdefault((id(scope), name), called)

    def pair(self, variable: Variable, arrival: Arrival, twins: dict[int, Any]) -> bool:
        """Adds the parts of an unchanged value to `twins`; returns whether it is unchanged."""
        known = self.namespaces.arrivals.get(variable)
        if known is None or known.digest != arrival.digest:
            return False

        pairs = {id(new): old for new, old in zip(arrival.parts, known.parts, strict=False) if old is not None}
        # Two values that share an object may first have arrived apart, each with a copy. One is replaced, unless
        # that would lose a state.
        if any(twins.get(number, old) is not old for number, old in pairs.items()):
            return self.namespaces.is_filled(variable)
        twins.update(pairs)
        return True


def is_plain(value: Any) -> bool:
    """Whether an equal value is interchangeable with this one."""
    return type(value) in PLAIN_TYPES or is_imported(value)


def is_imported(value: Any) -> bool:
    """Whether this is a module that has arrived by its name, and not with its globals."""
    return type(value) is ModuleType and sys.modules.get(vars(value).get("__name__", "")) is value


def names_in(code: CodeType) -> set[str]:
    """Every name that may be a global of this code, or of the functions inside it."""
    return set(code.co_names).union(*(names_in(one) for one in code.co_consts if type(one) is CodeType))


def uncached(value: Any) -> Any:
    return value.__wrapped__ if is_cache(value) else value


def function_state(function: Any) -> tuple[Any, ...]:
    """The values that belong to a function, beside its globals."""
    return function.__defaults__, function.__kwdefaults__, function.__closure__, vars(function)


def relink_function(function: Any, twins: Mapping[int, Any]) -> None:
    """Like `Arrival.relink`, so that a default argument stays identical with the global that it names."""
    if function.__defaults__:
        function.__defaults__ = tuple(twins.get(id(one), one) for one in function.__defaults__)
    if function.__kwdefaults__:
        function.__kwdefaults__ = {name: twins.get(id(one), one) for name, one in function.__kwdefaults__.items()}
    for cell in function.__closure__ or ():
        try:
            cell.cell_contents = twins.get(id(cell.cell_contents), cell.cell_contents)
        except ValueError:
            # The cell is empty.
            continue


def digester_class(namespaces: Namespaces) -> Any:
    """A pickler for comparisons. It leaves out the scopes, whose variables are compared one by one."""
    base = pickler_class()

    class Digester(base):  # type: ignore[misc,valid-type]
        parts: list[Any]

        def persistent_id(self, one: Any) -> bytes | None:
            # Whether two equal names are one object depends on what was interned before they arrived.
            return one.encode() if type(one) is str and one.isidentifier() else None

        def reducer_override(self, one: Any) -> Any:
            if type(one).__module__ == "torch.storage" and hasattr(one, "data_ptr") and not isinstance(one, type):
                return id, storage_content(one)

            self.parts.append(one)
            if issubclass(type(one), type) and id(one) in namespaces.scopes:
                return id, (id(one),)
            if type(one) is FunctionType and id(one.__globals__) in namespaces.scopes:
                return id, (id(one.__globals__), one.__code__), function_state(one)
            if type(one) is ModuleType and not is_imported(one):
                return id, (0,), {name: value for name, value in vars(one).items() if name != "__builtins__"}
            return super().reducer_override(one)

    return Digester


def storage_content(storage: Any) -> tuple[object, ...]:
    """The content of a PyTorch tensor's storage, whose own pickle contains its address."""
    import ctypes
    import hashlib

    untyped = getattr(storage, "_untyped_storage", storage)
    on_cpu = untyped.cpu()
    data = (ctypes.c_char * on_cpu.nbytes()).from_address(on_cpu.data_ptr())
    return str(getattr(storage, "dtype", "")), str(untyped.device), hashlib.blake2b(data).digest()


def result_pickler_class(namespaces: Namespaces) -> Any:
    """A pickler that sends the client's functions and classes back as they arrived, without the loaded state."""
    base = pickler_class()

    class ResultPickler(base):  # type: ignore[misc,valid-type]
        def reducer_override(self, one: Any) -> Any:
            reduced = super().reducer_override(one)
            if reduced is NotImplemented or len(reduced) < 3:
                return reduced

            attributes, slots = reduced[2]
            if id(one) in namespaces.scopes:
                arrived = namespaces.as_arrived(one, attributes)
                attributes.clear()
                attributes.update(arrived)
            elif one in namespaces.functions and id(one.__globals__) in namespaces.scopes:
                slots["__globals__"] = namespaces.as_arrived(one.__globals__, slots["__globals__"])
            return reduced

    return ResultPickler
