"""The files that git tracks, which `.gitignore` doesn't apply to."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path


def below(directory: Path, notes: list[str]) -> frozenset[bytes]:
    """The tracked paths below a directory of a repository, and their parents. If git fails, a note is added."""
    try:
        listed = files(directory)
    except (OSError, subprocess.CalledProcessError) as error:
        reason = f"can't run git: {error.strerror}" if isinstance(error, OSError) else os.fsdecode(error.stderr)
        first_line = reason.partition("\n")[0]
        notes.append(f"files that `.gitignore` matches are left out even if git tracks them ({first_line})")
        return frozenset()
    paths: set[bytes] = set()
    for path in listed:
        while path not in paths:
            paths.add(path)
            path = os.path.dirname(path)
    return frozenset(paths)


def files(directory: Path) -> list[bytes]:
    """The tracked files and submodules below a directory of a repository."""
    names = git(directory, "ls-files", "-z").split(b"\0")
    return [os.path.join(bytes(directory), name) for name in names if name]


def git(directory: Path, *arguments: str) -> bytes:
    """The output of a git command, which starts no program that the repository configures for its index.

    Raises:
        OSError, subprocess.CalledProcessError: There is no git, or it has failed.
    """
    # In a hook, git's variables name the hook's repository.
    variables = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("GIT_") or name.startswith("GIT_CONFIG")
    }
    # Reading the index can start a file system monitor or the transport of a partial clone, and writing it a hook.
    variables |= {"GIT_NO_LAZY_FETCH": "1", "GIT_ALLOW_PROTOCOL": "", "GIT_OPTIONAL_LOCKS": "0"}
    command = ["git", "-C", str(directory), "-c", "core.fsmonitor=", *arguments]
    return subprocess.run(command, env=variables, stdin=subprocess.DEVNULL, capture_output=True, check=True).stdout
