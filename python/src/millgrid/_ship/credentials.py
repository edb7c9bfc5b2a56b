"""Recognizes files that may hold credentials, as `cli/submission/src/archive/credentials.rs` does."""

from __future__ import annotations

import re
from pathlib import Path

_ENV_TEMPLATES = (".env.example", ".env.sample", ".env.template")
#: The ends of paths that often hold credentials. A build may need them, so they are shipped, with a warning.
_CREDENTIALS = (
    *("/.netrc", "/_netrc", "/.pypirc", "/.npmrc", "/.pgpass", "/.git-credentials", "/.s3cfg", "/.Renviron"),
    *("/kaggle.json", "/.aws/credentials", "/.docker/config.json", "/.kube/config"),
)
#: A larger file of an input is taken for data, and isn't looked at.
MAX_INPUT_BYTES = 64 << 10


def is_secret(path: Path) -> bool:
    """Whether a file is a `.env` file or a private key."""
    return _is_dotenv(path.name) or _is_private_key(path)


def is_usual_place(path: Path) -> bool:
    """Whether some tool keeps credentials at such a path."""
    return ".ssh" in path.parts or path.as_posix().endswith(_CREDENTIALS)


def _is_dotenv(name: str) -> bool:
    return name == ".env" or (name.startswith(".env.") and name not in _ENV_TEMPLATES)


def _is_private_key(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return re.search(rb"^-----BEGIN .*PRIVATE KEY", file.read(100), re.MULTILINE) is not None
