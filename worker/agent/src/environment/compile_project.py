"""Compiles the packages below the working directory, without running any of them. Needs Python 3.7.

For each `.pyc` file, standard output gets the lengths of its path and of its content, as little-endian numbers of
four bytes, and then both.
"""

import importlib.util
import marshal
import os
import struct
import sys
import time
import warnings

# A task waits for this script. The modules that are left over are compiled by the tasks that import them.
MAX_CPU_SECONDS = 2
MAX_SOURCE_BYTES = 1 << 20
MAX_OUTPUT_BYTES = 64 << 20
# PEP 552: Python uses such a file only if the source has this hash, whatever its modification time is.
CHECKED_HASH = struct.pack("<I", 0b11)


def modules() -> "list[str]":
    """The paths of the modules in packages, shallow ones first.

    Other directories may hold scripts that a task lists, and Python itself would put no `__pycache__` there.
    """
    found = []
    for directory, directories, names in os.walk("."):
        directories[:] = [name for name in directories if not name.startswith(".")]
        if "__init__.py" in names:
            found += [os.path.join(directory, name)[len("./") :] for name in names if name.endswith(".py")]
    return sorted(found, key=lambda path: (path.count("/"), path))


def record(path: str) -> bytes:
    """The output for one module; empty if it is left out."""
    if os.path.islink(path) or os.path.getsize(path) > MAX_SOURCE_BYTES:
        return b""

    with open(path, "rb") as file:
        source = file.read()
    try:
        code = marshal.dumps(compile(source, path, "exec", dont_inherit=True))
        name = importlib.util.cache_from_source(path).encode()
    except Exception:
        # A task that imports the module gets the error.
        return b""

    content = importlib.util.MAGIC_NUMBER + CHECKED_HASH + importlib.util.source_hash(source) + code
    return struct.pack("<II", len(name), len(content)) + name + content


def main() -> None:
    # A module with a warning is left out, so that every task still prints the warning.
    warnings.simplefilter("error")

    written = 0
    for path in modules():
        output = record(path)
        written += len(output)
        if written > MAX_OUTPUT_BYTES or time.process_time() > MAX_CPU_SECONDS:
            break
        sys.stdout.buffer.write(output)


main()
