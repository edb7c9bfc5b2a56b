"""A stand-in for the AWS provider: the true schema, and made-up answers.

It finds arguments that don't exist, that are missing, of another type or not to be set, and blocks that are too many. What it
can't know are AWS's own rules: which words an argument takes, what excludes what, what a policy comes to.
"""

from __future__ import annotations

import hashlib
import json
import os
import sys
from collections.abc import Callable
from concurrent import futures
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import msgpack

import policies
import schema

sys.path.insert(0, str(Path(__file__).parent))
messages, services = grpc.protos_and_services("provider.proto")

ERROR = 1
ACCOUNT, REGION = "123456789012", "eu-central-1"
UNKNOWN = msgpack.ExtType(0, b"\0")
Values = dict[str, Any]
#: Hears the type and the attributes of each resource that is destroyed.
Deleted = Callable[[str, Values], None]


def digits(*seed: object) -> str:
    return hashlib.sha256(repr(seed).encode()).hexdigest()[:17]


# What data sources answer, where anything hangs on it.
DATA: dict[str, Callable[[Values], Values]] = {
    "aws_availability_zones": lambda _: {"names": [f"{REGION}{letter}" for letter in "abc"]},
    "aws_caller_identity": lambda _: {"account_id": ACCOUNT},
    "aws_region": lambda _: {"region": REGION},
    "aws_partition": lambda _: {"partition": "aws"},
    "aws_subnet": lambda _: {"cidr_block": "10.8.0.0/24"},
    "aws_vpc": lambda _: {"cidr_block": "10.8.0.0/16"},
    "aws_iam_policy_document": lambda config: {"json": policies.document(config)},
}
# How ids begin that are read by others than terraform.
IDS = {"aws_efs_file_system": "fs-", "aws_efs_access_point": "fsap-", "aws_launch_template": "lt-", "aws_vpc": "vpc-"}


def made_up(kind: str, config: Values, attribute: Values) -> Any:
    """The value that AWS would choose for an attribute."""
    name, wanted = attribute["name"], attribute["type"]
    seed = digits(kind, sorted(config.items(), key=str))
    if name == "id" and kind in IDS:
        return IDS[kind] + seed
    if name == "arn" and kind == "aws_s3_bucket":
        return f"arn:aws:s3:::{config['bucket']}"
    if name == "arn" and kind == "aws_iam_role":
        return f"arn:aws:iam::{ACCOUNT}:role/{config['name']}"
    if name == "arn":
        return f"arn:aws:{kind.removeprefix('aws_').split('_')[0]}:{REGION}:{ACCOUNT}:{config.get('name') or seed}"
    if name == "private_ip":
        return f"10.20.0.{int(seed[:2], 16)}"
    plain = {"string": f"{name}-{seed}", "number": 0, "bool": False}
    if isinstance(wanted, str):
        return plain.get(wanted)
    if wanted[0] == "object":
        return {part: made_up(kind, config, {"name": part, "type": one}) for part, one in wanted[1].items()}
    return {} if wanted[0] == "map" else []


def unknown(_: Values) -> Any:
    """A value that is known after the apply."""
    return UNKNOWN


def nothing(attribute: Values) -> Any:
    """The empty value of an attribute's type."""
    kind = attribute["type"]
    empty = {"string": "", "number": 0, "bool": False, "map": {}}
    return None if kind[0] == "object" else empty.get(kind if isinstance(kind, str) else kind[0], [])


Choice = Callable[[Values], Any]


def filled(values: Values, block: Values, choose: Choice, in_blocks: Choice = nothing) -> Values:
    """The values, with what is computed chosen where nobody has said it. In blocks AWS mostly leaves that empty."""
    values = dict(values)
    for attribute in block["attributes"]:
        value = values.get(attribute["name"])
        if attribute["computed"] and (value is None or isinstance(value, msgpack.ExtType)):
            values[attribute["name"]] = choose(attribute)
    for nested in block["blocks"]:
        value = values.get(nested["name"])
        if isinstance(value, list):
            values[nested["name"]] = [filled(one, nested["block"], in_blocks, in_blocks) for one in value]
        elif isinstance(value, dict):
            values[nested["name"]] = filled(value, nested["block"], in_blocks, in_blocks)
    return values


def read_only(values: Values, block: Values, place: str) -> list[str]:
    """Attributes that were set and are AWS's to choose."""
    found = []
    for attribute in block["attributes"]:
        settable = attribute["optional"] or attribute["required"]
        if not settable and values.get(attribute["name"]) is not None:
            found.append(place + attribute["name"])
    for nested in block["blocks"]:
        value = values.get(nested["name"]) or []
        for one in value if isinstance(value, list) else [value]:
            if isinstance(one, dict):
                found += read_only(one, nested["block"], f"{place}{nested['name']}.")
    return found


def unpacked(value: Any) -> Any:
    return msgpack.unpackb(value.msgpack, raw=False, strict_map_key=False) if value.msgpack else None


def packed(value: Any) -> Any:
    return messages.DynamicValue(msgpack=msgpack.packb(value))


def as_message(block: Values) -> Any:
    message = messages.Schema.Block()
    for one in block["attributes"]:
        words = {key: one[key] for key in ("name", "required", "optional", "computed")}
        message.attributes.add(type=json.dumps(one["type"]).encode(), **words)
    for one in block["blocks"]:
        message.block_types.add(
            type_name=one["name"],
            nesting=one["nesting"],
            min_items=one["min"],
            max_items=one["max"],
            block=as_message(one["block"]),
        )
    return message


class Provider(services.ProviderServicer):
    """Answers Terraform. Names of methods are the protocol's."""

    def __init__(self, schemas: dict[str, Values], deleted: Deleted) -> None:
        self.schemas, self.deleted = schemas, deleted

    def GetSchema(self, request: Any, context: Any) -> Any:
        answer = messages.Schemas()
        for name, block in self.schemas.items():
            message = messages.Schema(block=as_message(block))
            if name == "provider":
                answer.provider.CopyFrom(message)
            elif name.startswith("data."):
                answer.data_source_schemas[name.removeprefix("data.")].CopyFrom(message)
            else:
                answer.resource_schemas[name].CopyFrom(message)
        return answer

    def PrepareProviderConfig(self, request: Any, context: Any) -> Any:
        return messages.Prepared(prepared_config=request.config)

    def ValidateResourceTypeConfig(self, request: Any, context: Any) -> Any:
        wrong = read_only(unpacked(request.config), self.schemas[request.type_name], "")
        detail = f"{request.type_name} chooses {', '.join(wrong)} itself"
        problems = [messages.Diagnostic(severity=ERROR, summary="Read-only argument", detail=detail)] if wrong else []
        return messages.Validated(diagnostics=problems)

    def ValidateDataSourceConfig(self, request: Any, context: Any) -> Any:
        return messages.Validated()

    def Configure(self, request: Any, context: Any) -> Any:
        return messages.Nothing()

    def Stop(self, request: Any, context: Any) -> Any:
        return messages.Nothing()

    def UpgradeResourceState(self, request: Any, context: Any) -> Any:
        return messages.Upgraded(upgraded_state=packed(json.loads(request.raw_state.json)))

    def ReadResource(self, request: Any, context: Any) -> Any:
        return messages.ReadBack(new_state=request.current_state)

    def PlanResourceChange(self, request: Any, context: Any) -> Any:
        proposed = unpacked(request.proposed_new_state)
        if proposed is not None and unpacked(request.prior_state) is None:
            proposed = filled(proposed, self.schemas[request.type_name], unknown, unknown)
        return messages.Planned(planned_state=packed(proposed), legacy_type_system=True)

    def ApplyResourceChange(self, request: Any, context: Any) -> Any:
        planned, kind = unpacked(request.planned_state), request.type_name
        if planned is not None:
            known = {name: value for name, value in planned.items() if not isinstance(value, msgpack.ExtType)}
            planned = filled(planned, self.schemas[kind], partial(made_up, kind, known))
        else:
            self.deleted(kind, unpacked(request.prior_state))
        return messages.Applied(new_state=packed(planned), legacy_type_system=True)

    def ReadDataSource(self, request: Any, context: Any) -> Any:
        kind, config = request.type_name, unpacked(request.config)
        try:
            answer = config | DATA.get(kind, lambda _: {})(config)
        except ValueError as error:
            return messages.Seen(diagnostics=[messages.Diagnostic(severity=ERROR, summary=str(error))])
        answer = filled(answer, self.schemas[f"data.{kind}"], partial(made_up, kind, config))
        return messages.Seen(state=packed(answer))


def serve(schemas: dict[str, Values], socket: Path, deleted: Deleted = lambda *_: None) -> tuple[Any, str]:
    """Listens at a socket; what `TF_REATTACH_PROVIDERS` has to be for Terraform to find it there."""
    unlimited = [("grpc.max_send_message_length", -1), ("grpc.max_receive_message_length", -1)]
    server = grpc.server(futures.ThreadPoolExecutor(16), options=unlimited)
    services.add_ProviderServicer_to_server(Provider(schemas, deleted), server)
    server.add_insecure_port(f"unix:{socket}")
    server.start()
    address = {"Network": "unix", "String": str(socket)}
    found = {"Protocol": "grpc", "ProtocolVersion": 5, "Pid": os.getpid(), "Test": True, "Addr": address}
    return server, json.dumps({"hashicorp/aws": found})


def main() -> None:
    """For a shell: `export TF_REATTACH_PROVIDERS="$(head -1 FILE)"`."""
    library, configurations, socket = map(Path, sys.argv[1:])
    server, reattach = serve(schema.read(library, list(schema.types(configurations))), socket.absolute())
    print(reattach, flush=True)
    server.wait_for_termination()


if __name__ == "__main__":
    main()
