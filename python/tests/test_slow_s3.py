"""An S3 that needs longer for its first answer than a wrong endpoint is tried."""

from __future__ import annotations

import os
import socket
import subprocess
import threading
from pathlib import Path

import company
import pytest
from millgrid._connection.program import find_program

DELAY_SECONDS = 35


@pytest.mark.soak
def test_cp_waits_for_a_slow_first_answer(tmp_path: Path) -> None:
    def answer_late(connection: socket.socket) -> None:
        body = b"" if connection.recv(1 << 16).startswith(b"HEAD") else b"data"
        threading.Event().wait(DELAY_SECONDS)
        connection.sendall(b'HTTP/1.1 200 OK\r\nETag: "1"\r\nContent-Length: 4\r\nConnection: close\r\n\r\n' + body)

    with company.serve(socket.create_server(("127.0.0.1", 0)), answer_late) as port:
        variables = {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "HOME": str(tmp_path)}
        environment = {**os.environ, **variables, "AWS_ENDPOINT_URL_S3": f"http://127.0.0.1:{port}"}
        subprocess.run([find_program(), "cp", "s3://b/a", tmp_path / "a"], env=environment, check=True, timeout=300)

    assert (tmp_path / "a").read_text() == "data"
