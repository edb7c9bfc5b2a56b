"""Adapts the packages of a client on macOS to the workers, which run Linux."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from importlib.metadata import requires

from ._installed import normal

#: Common packages that can't be installed on Linux.
MACOS_ONLY = re.compile(r"pyobjc(-.*)?|appscript|(tensorflow|jax|mlx)-metal")
_NAME = re.compile(r"[\w.-]+")
_PLATFORM_MARKER = re.compile(r"\b(sys_platform|platform_system|platform_machine|os_name)\b")


def other_platforms_need(names: Iterable[str], skipped: Collection[str]) -> list[str]:
    """What these installed packages require only on some platforms, such as PyTorch's CUDA libraries on Linux.

    Each line keeps its marker, which the worker's installer evaluates. `skipped` are normalized names to leave out.
    """
    lines = set()
    for line in (line for name in names for line in requires(name) or ()):
        needed, marker = _NAME.match(line), line.partition(";")[2]
        if needed and normal(needed[0]) not in skipped and _PLATFORM_MARKER.search(marker) and "extra" not in marker:
            lines.add(line)
    return sorted(lines)
