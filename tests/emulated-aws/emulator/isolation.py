"""Keeps the tests, and the real AWS tools that they run, away from every network."""

from __future__ import annotations

import ctypes
import fcntl
import os
import socket
import struct
from pathlib import Path

CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1
#: Names the network namespace that `isolate` made, for child processes.
MARK = "MILLGRID_ISOLATED_NETWORK"


def isolate() -> None:
    """Moves this thread and its future children to a new network namespace that has only loopback.

    Without CAP_SYS_ADMIN this needs a user namespace, which the kernel grants only to a process with one thread.
    """
    user, group = os.geteuid(), os.getegid()
    unshare = ctypes.CDLL(None, use_errno=True).unshare
    if unshare(CLONE_NEWNET) != 0:
        if unshare(CLONE_NEWNET | CLONE_NEWUSER) != 0:
            raise OSError(ctypes.get_errno(), "can't create a network namespace")
        for name, text in [("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")]:
            Path("/proc/self", name).write_text(text)
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
    for name in list(os.environ):
        if name.startswith(("AWS_", "TF_")) or name.upper().endswith("_PROXY"):
            del os.environ[name]
    os.environ.update(AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)
    os.environ.update({MARK: _namespace(), "AWS_EC2_METADATA_DISABLED": "true"})


def is_isolated() -> bool:
    return os.environ.get(MARK) == _namespace()


def _namespace() -> str:
    return os.readlink("/proc/thread-self/ns/net")
