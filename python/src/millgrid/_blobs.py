"""Pieces of data that jobs refer to by their hash, stored once."""

from __future__ import annotations

import hashlib
import threading
import time

from ._errors import MillgridError
from ._grid import Grid
from ._wire import UPLOAD_BLOB, jobs

#: The grid forgets an unused piece after an hour; until well before that it need not be sent again.
KNOWN_SECONDS = 1800.0


class Blobs:
    """Stores pieces of data, each once: it remembers what the grid has."""

    def __init__(self, grid: Grid) -> None:
        self._grid = grid
        self._lock = threading.Lock()
        self._known: dict[bytes, tuple[float, bytes]] = {}

    def store(self, data: bytes) -> bytes:
        """Stores at most 256 KiB; returns their hash, 32 bytes."""
        own = hashlib.sha256(data).digest()
        now = time.monotonic()
        with self._lock:
            until, name = self._known.get(own, (0.0, b""))
        if now < until:
            return name
        name = self._grid.call(UPLOAD_BLOB, jobs.UploadBlobRequest(data=data)).hash
        if len(name) != 32:
            raise MillgridError("the grid returned no hash for the uploaded data")
        with self._lock:
            if len(self._known) > 10_000:
                self._known = {key: value for key, value in self._known.items() if value[0] > now}
            self._known[own] = (now + KNOWN_SECONDS, name)
        return name
