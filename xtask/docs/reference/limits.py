"""The page of limits. Values come from the Rust constants, and the wording of the main ones from `limits.txt`."""

import re
from collections.abc import Iterator
from pathlib import Path

from .constants import Constant, constants
from .markdown import code, prose, table
from .sources import ROOT

#: Files in which every constant is a limit.
LIMIT_FILES = ["proto/src/limits.rs", "coordinator/core/src/limits.rs"]

#: Directories in which a constant is a limit if its name says so.
COMPONENTS = {
    "Requests and replicated state": ["proto/src"],
    "Coordinator": ["coordinator/core/src", "coordinator/auth/src", "coordinator/server/src"],
    "Worker": ["worker/agent/src", "worker/keeper/src"],
    "CLI and libraries": ["cli/src", "lib"],
}
LIMIT_NAME = re.compile(r"(MAX|MOST|LONGEST)(_|$)")


def page() -> Iterator[str]:
    yield "# Limits"
    yield (
        "These limits are built in. Each value is a maximum unless it is a range. For limits that you can set, see\n"
        "[Queues](../operate/queues.md) and [Configuration](configuration.md)."
    )
    worded: set[Constant] = set()
    for heading, entries in wording().items():
        found = [(text, one) for path, name, text in entries if (one := find(path, name))]
        worded.update(one for _, one in found)
        yield f"## {heading}"
        yield table(["Limit", "Value"], [(text, one.text()) for text, one in found])
    yield "## Other limits"
    yield "Most of these bound the memory or the work of one component. The descriptions come from the source."
    for heading, places in COMPONENTS.items():
        rest = [one for place in places for one in constants(place) if _is_limit(one) and one not in worded]
        yield f"### {heading}"
        rows = [(f"{code(one.name)} in {code(one.path)}", one.text(), prose(one.doc)) for one in rest]
        yield table(["Constant", "Value", "Description"], rows)


def wording() -> dict[str, list[tuple[str, str, str]]]:
    """Returns the file, the constant and the description of each line of `limits.txt`, by heading."""
    sections: dict[str, list[tuple[str, str, str]]] = {}
    for block in Path(__file__).with_name("limits.txt").read_text().split("\n\n")[1:]:
        heading, *lines = block.splitlines()
        sections[heading] = []
        for line in lines:
            constant, text = line.split(maxsplit=1)
            path, _, name = constant.rpartition(":")
            sections[heading].append((path or LIMIT_FILES[0], name, text))
    return sections


def find(path: str, name: str) -> Constant | None:
    """Returns a constant, or nothing if it was renamed or moved."""
    return next((one for one in constants(path) if one.name == name), None) if (ROOT / path).exists() else None


def _is_limit(one: Constant) -> bool:
    is_copy = re.fullmatch(r"[\w:]*limits::\w+", one.expression)
    return one.path in LIMIT_FILES or bool(LIMIT_NAME.match(one.name) and not is_copy)
