"""The files that git tracks, which `.gitignore` doesn't apply to."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path


def below(directory: Path, notes: list[str]) -> frozenset[bytes]:
    """The tracked paths below a directory of a repository, and their parents. If git fails, a note is added."""
    # In a hook, git's variables name the hook's repository.
    variables = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("GIT_") or name.startswith("GIT_CONFIG")
    }
    # Reading the index can start two configured programs: a file system monitor, and the transport of a partial clone.
    variables |= {"GIT_NO_LAZY_FETCH": "1", "GIT_ALLOW_PROTOCOL": ""}
    command = ["git", "-C", str(directory), "-c", "core.fsmonitor=", "ls-files", "-z"]
    try:
        listed = subprocess.run(command, env=variables, stdin=subprocess.DEVNULL, capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        reason = f"can't run git: {error.strerror}" if isinstance(error, OSError) else os.fsdecode(error.stderr)
        first_line = reason.partition("\n")[0]
        notes.append(f"files that `.gitignore` matches are left out even if git tracks them ({first_line})")
        return frozenset()
    paths: set[bytes] = set()
    for name in filter(None, listed.stdout.split(b"\0")):
        path = os.path.join(bytes(directory), name)
        while path not in paths:
            paths.add(path)
            path = os.path.dirname(path)
    return frozenset(paths)
