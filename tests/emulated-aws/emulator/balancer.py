"""A Network Load Balancer with one TCP listener."""

from __future__ import annotations

import contextlib
import functools
import http.client
import ipaddress
import random
import select
import socket
import struct
import threading
from collections.abc import Callable

from . import Values
from .shell import repeat

# The signature of the PROXY protocol, version 2, and the length of two IPv4 addresses with their TCP ports.
PROXY = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x00\x0c"


class Balancer:
    """Passes each connection to a healthy target; to any target when none is healthy, as AWS's does."""

    def __init__(self, front: tuple[str, int], node: str, group: Values, allowed: Callable[[], list[str]]) -> None:
        """It listens at `front` for the CIDRs that are `allowed`, and connects to its targets from `node`."""
        self.address, self._node, self._group, self._allowed = front[0], node, group, allowed
        self.uses_proxy_protocol = False
        #: Whether each target is healthy.
        self.targets: dict[str, bool] = {}
        self._contrary: dict[str, int] = {}
        self._closed = threading.Event()
        self._listener = listen(front, self._carry)

    def set_targets(self, targets: list[str]) -> None:
        new = set(targets) - set(self._contrary)
        self.targets = {target: self.targets.get(target, False) for target in targets}
        for target in new:
            self._contrary[target] = 0
            repeat(functools.partial(self._examine, target), self._group["HealthCheckIntervalSeconds"], self._closed)

    def healthy(self) -> int:
        return sum(self.targets.values())

    def close(self) -> None:
        self._closed.set()
        self._listener.shutdown(socket.SHUT_RDWR)

    def _connect(self, target: str, port: int, caller: tuple[str, int] | None) -> socket.socket:
        connection = socket.create_connection((target, port), timeout=5, source_address=(self._node, 0))
        # AWS sends the header with health checks, too.
        if self.uses_proxy_protocol:
            source, source_port = caller or connection.getsockname()
            addresses = socket.inet_aton(source) + socket.inet_aton(target)
            connection.sendall(PROXY + addresses + struct.pack("!HH", source_port, port))
        return connection

    def _examine(self, target: str) -> None:
        well, group = False, self._group
        with contextlib.suppress(OSError, http.client.HTTPException):
            with contextlib.closing(http.client.HTTPConnection(target)) as question:
                question.sock = self._connect(target, int(group["HealthCheckPort"]), None)
                question.request("GET", group["HealthCheckPath"])
                well = question.getresponse().status == 200
        self._contrary[target] = 0 if well == self.targets.get(target, well) else self._contrary[target] + 1
        if self._contrary[target] >= group["HealthyThresholdCount" if well else "UnhealthyThresholdCount"]:
            self.targets[target], self._contrary[target] = well, 0

    def _carry(self, near: socket.socket, caller: tuple[str, int]) -> None:
        targets = [one for one, well in self.targets.items() if well] or list(self.targets)
        if targets and any(ipaddress.ip_address(caller[0]) in ipaddress.ip_network(one) for one in self._allowed()):
            with self._connect(random.choice(targets), self._group["Port"], caller) as far:
                relay(near, far)


def listen(address: tuple[str, int], handle: Callable[[socket.socket, tuple[str, int]], None]) -> socket.socket:
    """Handles each connection on a thread, until the returned socket is shut down."""
    listener = socket.create_server(address)

    def serve(connection: socket.socket, caller: tuple[str, int]) -> None:
        with connection, contextlib.suppress(OSError):
            handle(connection, caller)

    def accept() -> None:
        with listener, contextlib.suppress(OSError):
            while True:
                threading.Thread(target=serve, args=listener.accept(), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return listener


def relay(near: socket.socket, far: socket.socket) -> None:
    sides, poll = {near.fileno(): (near, far), far.fileno(): (far, near)}, select.poll()
    for side in (near, far):
        side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        poll.register(side, select.POLLIN)
    while True:
        for source, target in (sides[number] for number, _ in poll.poll()):
            if not (data := source.recv(1 << 16)):
                return
            target.sendall(data)
