"""The Python API reference, from the package's signatures and docstrings. The package is not imported."""

import re
import textwrap
from collections.abc import Iterator

import griffe

from .markdown import code, fenced, prose, table
from .sources import ROOT

MODULES = ["millgrid", "millgrid.dask", "millgrid.joblib", "millgrid.submitit"]
SIGNATURE_COLUMNS = 90


def page() -> Iterator[str]:
    yield "# Python API"
    yield "This page lists the public names of the `millgrid` package. Start with [Jobs in Python](jobs.md)."
    package = griffe.load("millgrid", search_paths=[ROOT / "python/src"], allow_inspection=False)
    for path in MODULES:
        module = package.modules_collection[path]
        yield f"## {path}"
        for name in map(str, module.exports):
            one = module[name].final_target if module[name].is_alias else module[name]
            yield f"### {name}"
            yield from _class(one) if one.is_class else _function(one, name)


def _class(one: griffe.Class) -> Iterator[str]:
    if "__init__" in one.members and "dataclass" not in one.labels:
        yield fenced("python", _signature(one["__init__"], one.name))
    bases = [str(base) for base in one.bases if not str(base).startswith("_")]
    if bases:
        yield f"Extends {', '.join(map(code, bases))}."
    yield from _docstring(one)
    # An exception's public bases have their own sections; options are easier to read as one table.
    is_options = any("TypedDict" in map(str, base.bases) for base in [one, *one.mro()])
    members: dict[str, griffe.Object] = {}
    for base in [one, *(base for base in one.mro() if is_options or base.name.startswith("_"))]:
        for name, member in base.members.items():
            if not name.startswith("_") and isinstance(member, griffe.Object):
                members.setdefault(name, member)
    attributes = [member for member in members.values() if isinstance(member, griffe.Attribute)]
    rows = [(code(member.name), code(str(member.annotation or "")), prose(_about(member))) for member in attributes]
    yield table(["Option" if is_options else "Attribute", "Type", "Description"], rows)
    for member in members.values():
        if member.is_function:
            yield f"#### {one.name}.{member.name}"
            yield from _function(member, member.name)


def _function(one: griffe.Object, name: str) -> Iterator[str]:
    if isinstance(one, griffe.Function):
        yield fenced("python", "async " * ("async" in one.labels) + _signature(one, name))
    yield from _docstring(one)


def _signature(function: griffe.Function, name: str) -> str:
    kinds = griffe.ParameterKind
    parts: list[str] = []
    for parameter in function.parameters:
        if parameter.name in ("self", "cls"):
            continue
        stars = {kinds.var_positional: "*", kinds.var_keyword: "**"}.get(parameter.kind, "")
        if parameter.kind is kinds.keyword_only and not any(part.startswith("*") for part in parts):
            parts.append("*")
        annotation = f": {parameter.annotation}" if parameter.annotation else ""
        default = f" = {parameter.default}" if parameter.default is not None and not stars else ""
        parts.append(stars + parameter.name + annotation + default)
    returns = f" -> {function.returns}" if function.returns and function.name != "__init__" else ""
    line = f"{name}({', '.join(parts)}){returns}"
    if len(line) <= SIGNATURE_COLUMNS:
        return line
    return "\n".join([f"{name}(", *(f"    {part}," for part in parts), f"){returns}"])


def _about(attribute: griffe.Attribute) -> str:
    """Returns a property's docstring, or the `#:` comment above an attribute."""
    if attribute.docstring:
        return attribute.docstring.value
    above = "\n".join(attribute.module.lines[: (attribute.lineno or 1) - 1])
    comment = re.search(r"(?:\n *#:.*)+\Z", above)
    return comment[0].replace("#:", "") if comment else ""


def _docstring(one: griffe.Object) -> Iterator[str]:
    """Converts a docstring's paragraphs, examples and sections, such as `Args:`."""
    text = one.docstring.value if one.docstring else ""
    for block in re.split(r"\n\n+|\n(?=[A-Z]\w+:\n)", text):
        first, _, rest = block.partition("\n")
        if re.fullmatch(r"[A-Z]\w+:", first):
            yield f"**{first}**"
            items = (re.sub(r"^([\w*., ]+):", r"`\1`:", item) for item in re.split(r"\n(?=\S)", textwrap.dedent(rest)))
            yield "\n".join(f"- {prose(item)}" for item in items)
        elif block.startswith((">>>", " ")):
            yield fenced("python", textwrap.dedent(block))
        else:
            yield prose(block)
