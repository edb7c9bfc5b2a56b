"""The client that is used where none is named."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

from .._base import system

if TYPE_CHECKING:
    from .._api._client import Client

#: Makes a client of the grid that this process is set up for. `_client.py` sets it, because the layers below it,
#: which unpickle jobs and run remote functions, can't import `Client`.
new_client: Callable[[], Client]

_lock = threading.Lock()
_named: list[Client] = []
_own: Client | None = None
_inline = False


def configure(*, client: Client | None = None, inline: bool = False) -> None:
    """Sets what functions with `@millgrid.remote` use when they name no client.

    Args:
        client: A grid; by default `millgrid.Client()`, made when it is first needed.
        inline: No grid: calls are made in this process when they are submitted, and pickled as if there were one.
    """
    global _own, _inline
    with _lock:
        _own, _inline = client, inline


def is_inline() -> bool:
    """Whether calls are made in this process."""
    return _inline


def client() -> Client:
    """The client of the innermost `with millgrid.dev()`, else the configured one, else a new one, which is kept."""
    global _own
    with _lock:
        if _named:
            return _named[-1]
        if _own is None:
            _own = new_client()
        return _own


def enter(entered: Client) -> None:
    """Makes a client the default until `leave`."""
    with _lock:
        _named.append(entered)


def leave(left: Client) -> None:
    """Undoes `enter`."""
    with _lock:
        _named.remove(left)


def _after_fork() -> None:
    global _lock
    _lock = threading.Lock()


system.after_fork(_after_fork)
