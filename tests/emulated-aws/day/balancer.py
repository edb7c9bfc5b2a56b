"""The Network Load Balancer, as the plan's target group describes it."""

from __future__ import annotations

import contextlib
import functools
import http.client
import random
import select
import socket
import struct
import threading

from plan import Resource
from shell import repeat

# The signature of the PROXY protocol, version 2, and the length of two IPv4 addresses with their TCP ports.
PROXY = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x00\x0c"


class Balancer:
    """Passes each connection to a healthy target; to any target when none is healthy, as AWS's does."""

    def __init__(self, address: str, group: Resource, targets: list[str]) -> None:
        self._address, self._group, self._check = address, group, group["health_check"][0]
        self._healthy = dict.fromkeys(targets, False)
        self._contrary = dict.fromkeys(targets, 0)
        listener = socket.create_server((address, group["port"]))
        repeat(lambda: threading.Thread(target=self._carry, args=listener.accept(), daemon=True).start(), 0)
        for target in targets:
            repeat(functools.partial(self._examine, target), self._check["interval"])

    def healthy(self) -> int:
        return sum(self._healthy.values())

    def _connect(self, target: str, port: int, caller: tuple[str, int] | None) -> socket.socket:
        connection = socket.create_connection((target, port), timeout=5, source_address=(self._address, 0))
        # AWS sends the header with health checks, too.
        if self._group["proxy_protocol_v2"]:
            source, source_port = caller or connection.getsockname()
            addresses = socket.inet_aton(source) + socket.inet_aton(target)
            connection.sendall(PROXY + addresses + struct.pack("!HH", source_port, port))
        return connection

    def _examine(self, target: str) -> None:
        well = False
        with contextlib.suppress(OSError, http.client.HTTPException):
            with contextlib.closing(http.client.HTTPConnection(target)) as question:
                question.sock = self._connect(target, int(self._check["port"]), None)
                question.request("GET", self._check["path"])
                well = question.getresponse().status == 200
        self._contrary[target] = 0 if well == self._healthy[target] else self._contrary[target] + 1
        if self._contrary[target] >= self._check["healthy_threshold" if well else "unhealthy_threshold"]:
            self._healthy[target], self._contrary[target] = well, 0

    def _carry(self, near: socket.socket, caller: tuple[str, int]) -> None:
        target = random.choice([one for one, well in self._healthy.items() if well] or list(self._healthy))
        with near, contextlib.suppress(OSError), self._connect(target, self._group["port"], caller) as far:
            relay(near, far)


def tunnel(port: int, target: tuple[str, int]) -> None:
    """Session Manager's port forwarding, from a port of the loopback address."""

    def carry(near: socket.socket, _: object) -> None:
        with near, contextlib.suppress(OSError), socket.create_connection(target, timeout=5) as far:
            relay(near, far)

    listener = socket.create_server(("127.0.0.1", port))
    repeat(lambda: threading.Thread(target=carry, args=listener.accept(), daemon=True).start(), 0)


def relay(near: socket.socket, far: socket.socket) -> None:
    for side in (near, far):
        side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    while True:
        for side in select.select([near, far], [], [])[0]:
            if not (data := side.recv(1 << 16)):
                return
            (far if side is near else near).sendall(data)
