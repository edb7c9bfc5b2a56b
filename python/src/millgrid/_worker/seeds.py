"""Notices a module of the user's that seeds a global random generator while it is imported.

It only compares the generators' states, since replacing `seed` would break libraries that compile it, such as Numba. A
part of the program that tasks run (see `runner.py`).
"""

from __future__ import annotations

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from .marks import is_users_file

#: The words in the state of a Mersenne Twister, which it replaces all at once when they are used up.
TWISTER_WORDS = 624
#: A state counts as the result of drawing numbers if it comes within this many such steps.
MAX_TWISTS = 500


class Seeds:
    """Watches the imports of this process."""

    def __init__(self) -> None:
        #: The first module that has seeded, or empty.
        self.module = ""
        #: The spec of the innermost import if that is the user's, and the generators' states when its code last began.
        self.spec: Any = None
        self.states: dict[str, tuple[int, ...]] = {}
        #: The specs of all the user's modules.
        self.specs: list[Any] = []

    def watching(self, load: Callable[[Any], Any]) -> Callable[[Any], Any]:
        """Wraps the function that loads a module."""

        def watched(spec: Any) -> Any:
            outer = self.spec
            is_users = spec.has_location and is_users_file(spec.origin)
            if is_users:
                self.specs.append(spec)
            self.switch(spec if is_users else None)
            try:
                return load(spec)
            finally:
                self.switch(outer)

        return watched

    def switch(self, spec: Any) -> None:
        ended: Any = self.spec
        self.spec = spec
        if self.module or (ended is None and spec is None):
            return

        try:
            before, self.states = self.states, generator_states()
            pairs = [(before[name], self.states[name]) for name in before.keys() & self.states.keys()]
            if ended is None or all(is_continuation(*pair) for pair in pairs):
                return
            # A module that draws millions of numbers looks the same, but needn't have the word.
            if any(map(mentions_seed, self.specs)):
                self.module = ended.name
        except Exception:
            # A generator can be replaced by anything, and a warning must not fail an import.
            self.states = {}


SEEDS = Seeds()


def generator_states() -> dict[str, tuple[int, ...]]:
    """The words of each global generator whose module is loaded."""
    states = {}
    if getstate := getattr(sys.modules.get("random"), "getstate", None):
        states["random"] = getstate()[1][:TWISTER_WORDS]
    if get_state := getattr(sys.modules.get("numpy.random"), "get_state", None):
        states["numpy"] = tuple(get_state(legacy=False)["state"]["key"].tolist())
    return states


def is_continuation(before: tuple[int, ...], after: tuple[int, ...]) -> bool:
    """Whether drawing numbers leads from one state to the other."""
    import _random

    twister = _random.Random()
    twister.setstate((*before, TWISTER_WORDS))
    for _ in range(MAX_TWISTS):
        if twister.getstate()[:TWISTER_WORDS] == after:
            return True
        twister.getrandbits(32 * TWISTER_WORDS)
    return False


def mentions_seed(spec: Any) -> bool:
    return b"seed" in spec.loader.get_data(spec.origin)
