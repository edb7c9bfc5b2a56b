"""Says why a placeholder in an input of calls has no value."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import PurePath
from typing import Any

from .._errors import InvalidArgument
from .._ship._files import Inputs, check_inputs, has_scheme, is_local
from .._syntax._grammar import placeholders, refuse
from .._syntax._sweeps import BUILT_IN
from .parameters import MAX_ARGUMENTS, MAX_CHARACTERS, Parameters


class Placeholders:
    """The placeholders in the inputs of a function that stand for its arguments."""

    def __init__(self, function: Callable[..., Any], inputs: Inputs) -> None:
        self._function = function
        #: The place of each in the words of an error, by the argument's name.
        self._places: dict[str, str] = {}
        self._local: set[str] = set()
        self._filled: set[str] = set()
        self._first_refusals: dict[str, InvalidArgument] = {}

        for _, source in check_inputs(inputs):
            for placeholder in placeholders(source):
                if placeholder not in BUILT_IN and not is_local(source):
                    name = placeholder.removeprefix("row.")
                    self._places[name] = f"`{{{placeholder}}}` in `{source}`"
                    if not has_scheme(source):
                        self._local.add(name)

    def check(self, row: Mapping[str, object], args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> None:
        """Raises `InvalidArgument` if the row of this call lacks a value for a local input."""
        for name in self._places:
            if name in row:
                self._filled.add(name)
            elif name not in self._first_refusals:
                self._first_refusals[name] = self._refusal(name, Parameters(self._function).by_name(args, kwargs))
                if name in self._local:
                    raise self._first_refusals[name]

    def finish(self) -> None:
        """Raises `InvalidArgument` if no call had a value for a remote input. If some had, only the others fail."""
        for name, refusal in self._first_refusals.items():
            if name not in self._filled:
                raise refusal

    def refuse_in_chunks(self, chunksize: int) -> None:
        """Raises `InvalidArgument` if there is a placeholder, and tasks have several calls."""
        if chunksize > 1:
            hint = "leave out `chunksize`, or name the whole directory in `inputs`"
            self.refuse_any(f"needs a task for each call, but `chunksize` is {chunksize}", hint)

    def refuse_any(self, problem: str, hint: str) -> None:
        """Raises `InvalidArgument` if there is a placeholder."""
        for place in self._places.values():
            raise refuse("inputs", f"{place} {problem}", hint)

    def _refusal(self, name: str, arguments: Mapping[str, Any]) -> InvalidArgument:
        place = self._places[name]
        if name not in arguments:
            passed = ", ".join(f"`{one}`" for one in list(arguments)[:MAX_ARGUMENTS]) or "none"
            hint = f"name an argument that the call passes ({passed}); defaults and constants of `partial` don't count"
            return refuse("inputs", f"{place} is not an argument of the call", hint)

        value = arguments[name]
        if isinstance(value, str | PurePath) and len(text := str(value)) > MAX_CHARACTERS:
            problem = f"{place} takes at most {MAX_CHARACTERS} characters, but `{text[:40]}...` has {len(text)}"
            return refuse("inputs", problem, "pass only the file's name, and write its directory in `inputs`")

        hint = f"pass a number, a printable string or a path, as one of the call's first {MAX_ARGUMENTS} arguments"
        return refuse("inputs", f"{place} can't take the value of the argument `{name}`", hint)
