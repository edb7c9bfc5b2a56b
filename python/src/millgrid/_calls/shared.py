"""Large parts of arguments that calls have in common, such as the array that each fit of a search works on: they lie on
S3 once for each client, by their hash.
"""

from __future__ import annotations

import hashlib
import pickle
import threading
import time
from collections.abc import Iterable
from dataclasses import dataclass, field

from .._storage import Storage
from .._wire import jobs, request_id
from . import pickles

#: Smaller buffers travel with each call.
SHARED_BYTES = 1 << 20
#: A stored buffer isn't sent again for so long. A rule of the bucket that removes old objects must leave them for
#: longer: `docs/python/data.md` asks for two days at least.
KNOWN_SECONDS = 24 * 3600.0
#: The pickle of a buffer that lies beside it, and that may be written to once it is unpickled.
_BUFFER = pickle.dumps(pickle.PickleBuffer(bytearray()), 5, buffer_callback=lambda _: None)


def name_of(buffer: memoryview) -> str:
    """The name under which a buffer is stored."""
    return hashlib.sha256(buffer).hexdigest()


@dataclass
class _Stored:
    lock: threading.Lock = field(default_factory=threading.Lock)
    until: float = 0.0


class Shared:
    """Stores large buffers for one client, each once. Safe to use from any thread."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._lock = threading.Lock()
        self._stored: dict[str, _Stored] = {}
        # Nobody else can guess this name, and have put something there.
        self._folder = f"arguments/{request_id()}/"

    def url(self, name: str) -> str:
        """The URL of the buffer of this name."""
        return f"{self._storage.prefix}{self._folder}{name}"

    def put(self, buffer: memoryview) -> str:
        """Stores a buffer, unless it is there; its name.

        Raises:
            StorageError: There is no S3, or it said no.
        """
        name = name_of(buffer)
        now = time.monotonic()
        with self._lock:
            if len(self._stored) > 10_000:
                self._stored = {name: one for name, one in self._stored.items() if one.until > now}
            stored = self._stored.setdefault(name, _Stored())
        # Two threads that have the same buffer send it once.
        with stored.lock:
            if stored.until < now:
                self._storage.put(self.url(name), [*pickles.head_of([_BUFFER, buffer]), _BUFFER, buffer])
                stored.until = time.monotonic() + KNOWN_SECONDS
        return name

    def add_inputs(self, spec: jobs.JobSpec, names: Iterable[str]) -> None:
        """Has these buffers staged for a job's tasks. A name may be a placeholder."""
        for name in names:
            spec.inputs.add(source=self.url(name), path=f"{pickles.SHARED_FOLDER}/{name}")
