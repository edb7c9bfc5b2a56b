"""The CLI reference, from `millgrid --help`."""

import re
from collections.abc import Iterator

from .help_text import Entry, Help, commands
from .markdown import code, fenced, prose, table
from .sources import CLI, Programs, rust_sources

GLOBAL_OPTIONS = "Global options"


def page(programs: Programs) -> Iterator[str]:
    root, *subcommands = commands(programs, "millgrid")
    yield "# CLI reference"
    yield (
        "This page has the `--help` of every `millgrid` command. See also [Exit codes](exit-codes.md) and\n"
        "[Using the command line](../guide/command-line.md)."
    )
    yield _subcommands(root)
    yield f"## {GLOBAL_OPTIONS}"
    yield options("Option", root.sections[GLOBAL_OPTIONS])
    yield "## Environment variables"
    yield "A flag overrides its variable. Options of `submit` and `run` can also be set as `MILLGRID_SUBMIT_<OPTION>`."
    yield table(["Variable", "Option"], [(code(name), code(flag)) for name, flag in _variables()])
    for one in subcommands:
        yield f"{'##' if one.command.count(' ') == 1 else '###'} {one.command}"
        yield from map(prose, one.about)
        yield fenced("text", one.usage)
        yield _subcommands(one)
        for heading, entries in one.sections.items():
            if heading != GLOBAL_OPTIONS:
                yield options(heading, entries)
        yield fenced("sh", one.examples)


def options(heading: str, entries: list[Entry]) -> str:
    """Returns a table of options."""
    return table([heading, "Description"], [(code(entry.syntax), prose(entry.text)) for entry in entries])


def _subcommands(parent: Help) -> str:
    anchor = parent.command.replace(" ", "-")
    rows = [(f"[`{entry.syntax}`](#{anchor}-{entry.syntax})", prose(entry.text)) for entry in parent.subcommands]
    return table(["Command", "Description"], rows)


def _variables() -> list[tuple[str, str]]:
    """Returns the variables that stand in for flags. The help hides them, so they come from clap's attributes."""
    attribute = re.compile(r'\benv = "(MILLGRID_(?!SUBMIT_)\w+)".*?\)\]\s*(?:pub\S* )?(\w+):', re.DOTALL)
    found = {match for _, text in rust_sources(*CLI) for match in attribute.findall(text)}
    return sorted((name, "--" + field.replace("_", "-")) for name, field in found)
