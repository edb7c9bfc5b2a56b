"""Values on their way: a pickle, with large buffers beside it instead of in it.

Both sides use this: the client imports it, and tasks have it as a part of their program (see `runner.py`).
"""

from __future__ import annotations

import io
import os
import pickle

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

#: A value of up to this size travels in one piece: arguments in the row of their task, a result in a frame.
INLINE_BYTES = 64 << 10
#: The first bytes of a file with a value.
MAGIC = b"millgrid1"
#: The directory of a task with the buffers that calls share.
SHARED_FOLDER = "millgrid_shared"


def dumps(value: Any, buffers: list[memoryview] | None) -> bytes:
    """Pickles a value; if a list for them is given, large buffers go there and not into the pickle."""
    callback: Any = None if buffers is None else lambda buffer: buffers.append(buffer.raw())
    try:
        data = pickle.dumps(value, 5, buffer_callback=callback)
        # The other side has another `__main__`, so that what is named as a part of this one has to travel by value.
        if b"__main__" not in data:
            return data
    except Exception:
        pass
    if buffers is not None:
        del buffers[:]
    import cloudpickle

    by_value: bytes = cloudpickle.dumps(value, 5, buffer_callback=callback)
    return by_value


def copier(value: Any) -> Callable[[], Any]:
    """Makes copies of a value as it is now. They share its functions and classes, and so their globals."""
    code_types = (type(copier), type, type(os))
    is_builtin = type(value) is type(abs) and type(getattr(value, "__self__")) is type(os)
    if is_builtin or issubclass(type(value), code_types):
        return lambda: value

    import cloudpickle

    kept: list[Any] = []

    class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
        def persistent_id(self, one: Any) -> int | None:
            if not issubclass(type(one), code_types):
                return None
            kept.append(one)
            return len(kept) - 1

    class Unpickler(pickle.Unpickler):
        def persistent_load(self, position: int) -> Any:
            return kept[position]

    file = io.BytesIO()
    try:
        Pickler(file, 5).dump(value)
    except Exception:
        # Unpickling gave the value something that can't be copied, such as a connection.
        return lambda: value
    data = file.getvalue()
    return lambda: Unpickler(io.BytesIO(data)).load()


def store_file(path: str, data: bytes, buffers: Sequence[memoryview]) -> None:
    """Writes a pickle and its buffers, one behind the other."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "wb") as file:
        file.write(b"".join(head_of([data, *buffers])))
        file.write(data)
        for buffer in buffers:
            file.write(buffer)


def head_of(parts: Sequence[bytes | memoryview]) -> list[bytes]:
    """The header of a value's file: how many there are, and the length of each."""
    lengths = [memoryview(part).nbytes.to_bytes(8, "little") for part in parts]
    return [MAGIC, len(lengths).to_bytes(4, "little"), *lengths]


def load_file(path: str) -> Any:
    """Reads a value that `store_file` has written; buffers are writable."""
    with open(path, "rb") as file:
        return load(file)


def load(file: Any) -> Any:
    """As `load_file`, from an open file."""
    data, *buffers = read_parts(file)
    return pickle.loads(data, buffers=buffers)


def read_parts(file: Any) -> list[bytearray]:
    """Reads a pickle and its buffers."""

    def exactly(count: int) -> bytearray:
        data = bytearray(count)
        view, at = memoryview(data), 0
        while at < count:
            got = file.readinto(view[at:])
            if not got:
                raise EOFError("%d bytes are missing" % (count - at))
            at += got
        return data

    if exactly(len(MAGIC)) != MAGIC:
        raise ValueError("no pickled value")
    count = int.from_bytes(exactly(4), "little")
    lengths = [int.from_bytes(exactly(8), "little") for _ in range(count)]
    return [exactly(length) for length in lengths]

