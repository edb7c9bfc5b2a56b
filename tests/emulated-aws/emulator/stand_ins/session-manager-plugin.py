#!/usr/bin/env python3
"""Stands in for session-manager-plugin. The emulator, not the caller, says which ports the session connects."""

import contextlib
import json
import os
import select
import socket
import sys
import threading
from urllib.parse import urlsplit

DATA_CHANNEL_PORT = 8443

if sys.argv[1:] == ["--version"]:
    print("1.2.764.0")
    sys.exit()
response, _, operation, _, _, _ = sys.argv[1:]
assert operation == "StartSession"
# The real one signs its connection, and doesn't know every kind of profile.
assert "AWS_ACCESS_KEY_ID" in os.environ and "AWS_PROFILE" not in os.environ
session = json.loads(os.environ.get(response, response))


def open_channel(kind: str) -> socket.socket:
    channel = socket.create_connection((urlsplit(session["StreamUrl"]).hostname, DATA_CHANNEL_PORT))
    channel.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    channel.sendall(f"{kind}{session['TokenValue']}".encode())
    return channel


def carry(near: socket.socket) -> None:
    near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with near, contextlib.suppress(OSError), open_channel("d") as far:
        while data := (side := select.select([near, far], [], [])[0][0]).recv(1 << 16):
            (far if side is near else near).sendall(data)


print(f"\nStarting session with SessionId: {session['SessionId']}", flush=True)
control = open_channel("c")
listener = socket.create_server(("127.0.0.1", int(control.recv(16))))
print(f"Port {listener.getsockname()[1]} opened for sessionId {session['SessionId']}.")
print("Waiting for connections...", flush=True)
# The control channel closes when the session or its instance ends.
while control not in select.select([listener, control], [], [])[0]:
    threading.Thread(target=carry, args=listener.accept()[:1], daemon=True).start()
print(f"\n\nExiting session with sessionId: {session['SessionId']}.")
