"""A gRPC proxy before the AWS provider that trims its schema to the types in use, and passes on every other call.

The whole schema has over 2,000 types. Sending and decoding it takes several seconds of each Terraform command.
"""

from __future__ import annotations

import contextlib
import functools
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from google.protobuf import descriptor_pb2, message_factory

from . import REPOSITORY

UNLIMITED = [("grpc.max_send_message_length", -1), ("grpc.max_receive_message_length", -1)]
#: The field numbers of the resources' and the data sources' schemas in the response to `GetSchema`.
MAPS = {"resources": 2, "data_sources": 3}


def types_in_use() -> set[str]:
    files = [*REPOSITORY.glob("terraform/**/*.tf"), *REPOSITORY.glob("cli/installer/src/**/*.rs")]
    return {word for file in files for word in re.findall(r"aws_\w+", file.read_text())}


def trimmed(schema: bytes, types: set[str]) -> bytes:
    """Protobuf keeps the fields that a message type doesn't declare, so this declares only the maps' keys."""
    file = descriptor_pb2.FileDescriptorProto(name="schema_cache.proto", package="cache")
    kinds = descriptor_pb2.FieldDescriptorProto
    file.message_type.add(name="Entry").field.add(name="key", number=1, type=kinds.TYPE_STRING)
    response = file.message_type.add(name="Response")
    for name, number in MAPS.items():
        response.field.add(name=name, number=number, type_name="Entry", label=kinds.LABEL_REPEATED)
    message = message_factory.GetMessages([file])["cache.Response"].FromString(schema)
    for name in MAPS:
        entries = getattr(message, name)
        for index in reversed(range(len(entries))):
            if entries[index].key not in types:
                del entries[index]
    return bytes(message.SerializeToString())


class Proxy(grpc.GenericRpcHandler):
    def __init__(self, provider: grpc.Channel) -> None:
        self._provider, self._types = provider, types_in_use()
        self._schema = functools.cache(lambda method: trimmed(provider.unary_unary(method)(b""), self._types))

    def service(self, details: Any) -> Any:
        def forward(request: bytes, context: Any) -> bytes:
            try:
                if details.method.endswith("/GetSchema"):
                    return self._schema(details.method)
                return bytes(self._provider.unary_unary(details.method)(request))
            except grpc.RpcError as error:
                return context.abort(error.code(), error.details())

        return grpc.unary_unary_rpc_method_handler(forward) if details.method.startswith("/tfplugin") else None


@contextlib.contextmanager
def serving(provider_socket: str) -> Iterator[str]:
    """Yields the path of the proxy's socket."""
    path = f"{provider_socket}-cache"
    # Go's gRPC server rejects the authority that gRPC derives from a socket's path.
    with grpc.insecure_channel(
        f"unix:{provider_socket}", [*UNLIMITED, ("grpc.default_authority", "provider")]
    ) as channel:
        server = grpc.server(ThreadPoolExecutor(32), [Proxy(channel)], options=UNLIMITED)
        server.add_insecure_port(f"unix:{path}")
        server.start()
        try:
            yield path
        finally:
            server.stop(None)
