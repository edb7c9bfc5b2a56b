"""The schema of the AWS provider, read from its bindings for JavaScript (the package `@cdktn/provider-aws`).

The provider itself can be had from Terraform's own registry alone. The bindings are made from its schema, and a comment
in front of each accessor says what became of it, so that it can be read back: names, types, what is required or computed,
and which blocks there may be how often.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

CLASS = re.compile(r"^class (\w+) extends cdktn\.(\w+) \{(.*?)^\}", re.S | re.M)
ACCESSOR = re.compile(
    r"^    // ([a-z0-9_]+) - computed: (\w+), optional: (\w+), required: (\w+)\n(.*?)"
    r"(?=^    // [a-z0-9_]+ - computed|^    // =====|\Z)",
    re.S | re.M,
)
WRITER = re.compile(r"^function (\w+)ToHclTerraform\(struct\) \{(.*?)^\}", re.S | re.M)
WRITTEN = re.compile(
    r"(\w+): \{\s*value: [^\n]*,\s*isBlock: (true|false),\s*type: \"(\w+)\",\s*storageClassType: \"(\w*)\"", re.S
)
PART = re.compile(r"new (?:cdktn\.)?(\w+)\(this, \"[a-z0-9_]+\"(?:, (true|false))?\)")
GETTER = re.compile(r"this\.get(\w+)Attribute\('")

GETTERS: dict[str, Any] = {
    "String": "string",
    "Number": "number",
    "Boolean": "bool",
    "List": ["list", "string"],
    "NumberList": ["list", "number"],
    "StringMap": ["map", "string"],
    "NumberMap": ["map", "number"],
    "BooleanMap": ["map", "bool"],
    "AnyMap": ["map", "string"],
}
STORED = {"string": "string", "number": "number", "boolean": "bool", "stringList": "string", "stringMap": "string"}
# The numbers of the protocol.
SINGLE, LIST, SET, MAP = 1, 2, 3, 4
NESTING = {"struct": SINGLE, "list": LIST, "set": SET, "map": MAP}


class Field(NamedTuple):
    """How a field is written."""

    is_block: bool
    kind: str
    stored: str


def read(library: Path, names: list[str]) -> dict[str, dict[str, Any]]:
    """The schemas of these types (`data.aws_vpc` is a data source) and of the provider, which is `provider`."""
    schemas = {}
    for name in ["provider", *names]:
        folder = name.replace("data.aws_", "data-aws-").removeprefix("aws_").replace("_", "-")
        source = library / folder / "index.js"
        if not source.exists():
            raise SystemExit(f"the AWS provider knows no `{name}`")
        schemas[name] = Source(source.read_text()).schema()
    return schemas


class Source:
    """The bindings of one type."""

    def __init__(self, text: str) -> None:
        self.classes = {found[1]: (found[2], found[3]) for found in CLASS.finditer(text)}
        self.writers = {found[1]: written(found[2]) for found in WRITER.finditer(text)}

    def schema(self) -> dict[str, Any]:
        for base, body in self.classes.values():
            if base in ("TerraformResource", "TerraformDataSource", "TerraformProvider"):
                accessors, _, _ = body.partition("synthesizeAttributes")
                return self.block(accessors, written(body[body.find("synthesizeHclAttributes") :]))
        raise SystemExit("bindings without a resource")

    def part(self, name: str) -> dict[str, Any]:
        """The block of this name."""
        _, body = self.classes.get(f"{name}OutputReference", ("", ""))
        return self.block(body, self.writers.get(name[0].lower() + name[1:], {}))

    def block(self, body: str, fields: dict[str, Field]) -> dict[str, Any]:
        attributes, blocks = [], []
        for found in ACCESSOR.finditer(body):
            name, (computed, optional, required) = found[1], (word == "true" for word in found.group(2, 3, 4))
            field = fields.get(name, Field(False, "", ""))
            part = PART.search(found[5])
            if field.is_block:
                blocks.append({"name": name, **self.nested(field, part, required)})
                continue
            kind = self.object_type(part) if part else plain_type(found[5], field)
            attributes.append(
                {"name": name, "type": kind, "computed": computed, "optional": optional, "required": required}
            )
        return {"attributes": attributes, "blocks": blocks}

    def nested(self, field: Field, part: re.Match[str] | None, required: bool) -> dict[str, Any]:
        nesting = NESTING.get(field.kind, LIST)
        if part is None:
            # Blocks of the provider's own configuration have fields, and no accessors.
            fields = self.writers.get((field.stored[0].lower() + field.stored[1:]).removesuffix("List"), {})
            attributes = [
                {"name": name, "type": stored_type(one), "computed": False, "optional": True, "required": False}
                for name, one in fields.items()
            ]
            return {"nesting": nesting, "min": 0, "max": 0, "block": {"attributes": attributes, "blocks": []}}
        alone = not part[1].endswith(("List", "Map")) and nesting != SINGLE
        return {
            "nesting": nesting,
            "min": int(required and nesting != SINGLE),
            "max": int(alone),
            "block": self.part(re.sub(r"(OutputReference|List|Map)$", "", part[1])),
        }

    def object_type(self, part: re.Match[str]) -> Any:
        """The type of an attribute with parts, which are mostly computed."""
        name, is_set = part[1], part[2] == "true"
        if name not in self.classes:
            return GETTERS.get(name, ["list", ["map", "string"]])
        block = self.part(re.sub(r"(OutputReference|List|Map)$", "", name))
        whole = ["object", {one["name"]: one["type"] for one in block["attributes"]}]
        if name.endswith("Map"):
            return ["map", whole]
        return ["set" if is_set else "list", whole] if name.endswith("List") else whole


def written(text: str) -> dict[str, Field]:
    return {found[1]: Field(found[2] == "true", found[3], found[4]) for found in WRITTEN.finditer(text)}


def plain_type(accessor: str, field: Field) -> Any:
    getter = GETTER.search(accessor)
    if getter is None:
        return stored_type(field)
    kind = GETTERS.get(getter[1], "string")
    is_set = "Fn.tolist" in accessor or field.kind == "set"
    return ["set", kind[1]] if is_set and kind[0] == "list" else kind


def stored_type(field: Field) -> Any:
    kind = STORED.get(field.stored, "string")
    return [field.kind, kind] if field.kind in ("list", "set", "map") else kind


def types(folder: Path) -> Iterator[str]:
    """The types that the configurations below a folder name."""
    named = set()
    for file in folder.rglob("*.tf"):
        for kind, name in re.findall(r'^\s*(resource|data) "(aws_\w+)"', file.read_text(), re.M):
            named.add(name if kind == "resource" else f"data.{name}")
    yield from sorted(named)
