"""The keys of a job file, from `millgrid schema job`."""

import json
from collections.abc import Iterator
from typing import Any

from .markdown import code, prose, table
from .sources import Programs

Schema = dict[str, Any]

#: The names of JSON's types in TOML, and names for the schema's definitions that are strings with a syntax.
TYPES = {"object": "table", "#/$defs/Ranges": "ranges", "#/$defs/Word": "string"}
TYPES |= {f"#/$defs/{name}": "duration" for name in ("Time", "TimeOrZero", "ReadyTime")}
TYPES |= {f"#/$defs/{name}": "size" for name in ("Mebibytes", "Gibibytes")}
#: A maximum from here on is only that of the number's type.
UNBOUNDED = 2**32 - 1

INTRODUCTION = """\
These are the keys of the TOML file that `millgrid submit -f` reads. [Job files](../guide/job-files.md) has an example.

Strings can contain placeholders: the file's `vars`, `{index}`, `{job}`, `{attempt}` and the columns of the task's row.
To use a placeholder for a number, write it as a string. A *duration* looks like `"90s"`, `"1h30m"` or `"01:30:00"`, a
*size* like `"512M"` or `"8G"`, and *ranges* like `"0-99"` or `"1-7:3,10%2"`."""


def page(programs: Programs) -> Iterator[str]:
    yield "# Job file reference"
    yield INTRODUCTION
    for heading, introduction, rows in sections(programs):
        yield f"## {heading}"
        yield introduction
        yield table(["Key", "Type", "Description"], [(code(key), kind, prose(text)) for key, kind, text in rows])


def sections(programs: Programs) -> list[tuple[str, str, list[tuple[str, str, str]]]]:
    """Returns the heading, the introduction and the keys of each part of a job file."""
    root: Schema = json.loads(programs.run("millgrid", "schema", "job"))
    job, shared = root["$defs"]["job"]["properties"], root["$defs"]["shared"]["properties"]
    job = {key: one for key, one in job.items() if key not in shared}
    own = {key: one for key, one in root["properties"].items() if key not in shared}
    top = [(key, ", ".join(_types(root, one)), one.get("description", "")) for key, one in own.items()]
    return [
        ("Top level", "Only `job` is required.", top),
        (
            "Keys of a job",
            "A `[[job]]` needs `command`, `script` or `image`, and can't have both `command` and `script`.",
            list(_keys(root, job, "")),
        ),
        (
            "Shared keys",
            "Set these in a `[[job]]`, or for all jobs in `[defaults]` or at the top level.",
            list(_keys(root, shared, "")),
        ),
    ]


def _keys(root: Schema, properties: Schema, prefix: str) -> Iterator[tuple[str, str, str]]:
    for key, schema in properties.items():
        yield prefix + key, ", ".join(_types(root, schema)), schema.get("description", "")
        for path, nested in dict(_tables(root, schema, f"{prefix}{key}.")).items():
            yield from _keys(root, nested, path)


def _tables(root: Schema, schema: Schema, path: str) -> Iterator[tuple[str, Schema]]:
    """Yields the path and the keys of each table that a value can be or contain."""
    if "$ref" in schema:
        yield from _tables(root, _referred(root, schema), path)
    if "properties" in schema:
        yield path, schema["properties"]
    for one in [*schema.get("anyOf", []), *([schema["items"]] if "items" in schema else [])]:
        yield from _tables(root, one, path)
    if isinstance(schema.get("additionalProperties"), dict):
        yield from _tables(root, schema["additionalProperties"], f"{path}*.")


def _types(root: Schema, schema: Schema) -> list[str]:
    if schema.get("$ref") in TYPES:
        return [TYPES[schema["$ref"]]]
    if "const" in schema:
        return [code(json.dumps(schema["const"]))]
    if "type" in schema:
        is_bounded = "minimum" in schema and schema.get("maximum", UNBOUNDED) < UNBOUNDED
        bounds = f" ({schema['minimum']:,} to {schema['maximum']:,})" if is_bounded else ""
        name = schema["type"] if isinstance(schema["type"], str) else schema["type"][0]
        return [f"{TYPES.get(name, name)}{bounds}"]
    if "$ref" in schema:
        return _types(root, _referred(root, schema))
    by_name: dict[str, str] = {}
    for name in (name for one in schema["anyOf"] for name in _types(root, one)):
        by_name.setdefault(name.split()[0], name)
    if by_name.keys() & {"integer", "number"}:
        by_name.pop("string", None)
    return list(by_name.values())


def _referred(root: Schema, schema: Schema) -> Schema:
    for part in schema["$ref"].split("/")[1:]:
        root = root[part]
    return root
