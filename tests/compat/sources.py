"""The parts of the interface that are read from a checkout: protos, Terraform modules and Python signatures."""

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import griffe
import hcl2
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorSet


def protos(checkout: Path) -> Iterator[str]:
    """Yields the messages, fields, enum values and methods of `millgrid.v1`."""
    root = checkout / "proto/proto"
    with tempfile.NamedTemporaryFile() as out:
        protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{root}", f"--descriptor_set_out={out.name}"]
        subprocess.run([*protoc, *map(str, root.glob("millgrid/v1/*.proto"))], check=True)
        files = FileDescriptorSet.FromString(out.read()).file
    for file in files:
        yield from _types(f"proto {file.package}", file.message_type, file.enum_type)
        for service in file.service:
            for method in service.method:
                request = "stream " * method.client_streaming + method.input_type[1:]
                response = "stream " * method.server_streaming + method.output_type[1:]
                yield f"proto {file.package}.{service.name}.{method.name}({request}) returns ({response})"


def _types(scope: str, messages: Any, enums: Any) -> Iterator[str]:
    for enum in enums:
        yield from (f"{scope}.{enum.name}.{value.name} = {value.number}" for value in enum.value)
    for message in messages:
        name = f"{scope}.{message.name}"
        yield name
        yield from _types(name, message.nested_type, message.enum_type)
        for field in message.field:
            kind = field.type_name[1:] or FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
            if field.label == field.LABEL_REPEATED:
                kind = f"repeated {kind}"
            elif field.proto3_optional:
                kind = f"optional {kind}"
            elif field.HasField("oneof_index"):
                kind = f"{kind} in oneof {message.oneof_decl[field.oneof_index].name}"
            yield f"{name}.{field.name} = {field.number} {kind}"


def terraform(checkout: Path) -> Iterator[str]:
    """Yields the variables and outputs of every module."""
    types: dict[tuple[str, str], str] = {}
    for module in [*checkout.glob("terraform/modules/*"), checkout / "terraform"]:
        scope = f"terraform {module.relative_to(checkout / 'terraform')}"
        required = []
        for file in module.glob("*.tf"):
            text = file.read_text()
            # Parsing is slow, and most files hold only resources.
            if not re.search(r"^(variable|output) ", text, re.MULTILINE):
                continue
            document = hcl2.loads(text)
            yield from (f"{scope} output {name}" for name, _ in _blocks(document, "output"))
            for name, body in _blocks(document, "variable"):
                yield f"{scope} variable {name}"
                kind = types[module.name, name] = body.get("type", "")
                # The root module passes such a variable on, and modules/grid checks it.
                if module.name == "terraform" and kind.strip("${}") == "any":
                    kind = types.get(("grid", name), kind)
                for attribute, optional in re.findall(r"(\w+) *= *(optional\()?", kind):
                    yield f"{scope} variable {name} attribute {attribute}"
                    if optional:
                        yield f"{scope} variable {name} attribute {attribute} is optional"
                if "default" not in body:
                    required.append(name)
        yield " ".join([scope, "requires:", *sorted(required)])


def _blocks(document: Any, kind: str) -> list[tuple[str, Any]]:
    return [(name.strip('"'), body) for block in document.get(kind, []) for name, body in block.items()]


def python(checkout: Path) -> Iterator[str]:
    """Yields the public names and signatures of the Python packages."""
    for package in ("millgrid", "snakemake_executor_plugin_millgrid"):
        yield from _members(package, griffe.load(package, search_paths=[checkout / "python/src"]))


def _members(scope: str, parent: Any) -> Iterator[str]:
    for name, member in parent.all_members.items():
        if not (member.is_public if parent.is_module else not name.startswith("_") or name.endswith("__")):
            continue
        path = f"{scope}.{name}"
        yield f"python {path}"
        try:
            target = member.final_target if member.is_alias else member
        except griffe.AliasResolutionError:
            continue  # A name from another package.
        if target.is_function:
            yield from _parameters(f"python {path}", target)
        elif target.is_class:
            yield from (f"python {path} is a {base.name}" for base in target.mro() if not base.name.startswith("_"))
            outside = (str(base) for base in target.bases if not base.canonical_path.startswith("millgrid."))
            yield from (f"python {path} is a {base.partition('[')[0]}" for base in outside)
        if target.is_class or target.is_module:
            yield from _members(path, target)


def _parameters(scope: str, function: Any) -> Iterator[str]:
    kinds, required = griffe.ParameterKind, []
    if "async" in function.labels:
        yield f"{scope} is async"
    for position, parameter in enumerate(one for one in function.parameters if one.name not in ("self", "cls")):
        if parameter.kind in (kinds.var_positional, kinds.var_keyword):
            yield f"{scope}({'*args' if parameter.kind is kinds.var_positional else '**kwargs'})"
            continue
        if parameter.kind is not kinds.keyword_only:
            yield f"{scope}({parameter.name}) at {position}"
        if parameter.kind is not kinds.positional_only:
            yield f"{scope}({parameter.name}=)"
        if parameter.required:
            required.append(parameter.name)
    yield " ".join([scope, "requires:", *required])
