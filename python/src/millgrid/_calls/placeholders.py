"""Says why a placeholder in a local input of calls has no value."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import PurePath
from typing import Any

from .._errors import InvalidArgument
from .._ship._files import Inputs, check_inputs, is_per_task
from .._syntax._grammar import placeholders, refuse
from .._syntax._sweeps import BUILT_IN
from .parameters import MAX_ARGUMENTS, MAX_CHARACTERS, Parameters


class Placeholders:
    """The placeholders in the local inputs of a function that stand for its arguments."""

    def __init__(self, function: Callable[..., Any], inputs: Inputs) -> None:
        self._function = function
        #: The place of each in the words of an error, by the argument's name.
        self._places = {
            placeholder.removeprefix("row."): f"`{{{placeholder}}}` in `{source}`"
            for _, source in check_inputs(inputs)
            if is_per_task(source)
            for placeholder in placeholders(source)
            if placeholder not in BUILT_IN
        }

    def check(self, row: Mapping[str, object], args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> None:
        """Raises `InvalidArgument` unless the row of this call has a value for each placeholder."""
        for name in self._places:
            if name not in row:
                raise self._refusal(name, Parameters(self._function).by_name(args, kwargs))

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
