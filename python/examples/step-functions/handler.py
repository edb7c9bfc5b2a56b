"""An AWS Lambda function that submits a job and waits for it; docs/operate/events.md says how to deploy it.

    {"submit": {"command": ["echo", "hello"], "cpus": 2}, "request_id": "order-17", "wait_seconds": 60}
    {"job": 42}

The first submits, with the options of `Client.submit`; the second looks at a job. Both answer how the job stands.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import millgrid

#: For each call to the grid; twice as much of the function's time is kept for its answer.
CALL_SECONDS = 10


class LoginFailed(Exception):
    """The grid can't be reached, or doesn't let the function in."""


def handler(event: dict[str, Any], context: Any) -> dict[str, Any]:
    if ("submit" in event) == ("job" in event):
        raise ValueError('the event needs either "submit" or "job"')
    with connect() as client:
        if "submit" in event:
            # Lambda and Step Functions may invoke twice: the same id gives the same job. An ARN can be too long for one.
            once = hashlib.sha256(str(event.get("request_id") or context.aws_request_id).encode()).hexdigest()
            job = client.submit(**{"request_id": once, **event["submit"]})
        else:
            job = client.job(event["job"])
        seconds = min(event.get("wait_seconds", 0), context.get_remaining_time_in_millis() / 1000 - 2 * CALL_SECONDS)
        if seconds > 0:
            with contextlib.suppress(millgrid.WaitTimeout):
                job.wait(seconds)
        info = job.info()
    return {"job": info.id, "ended": info.ended, "state": info.state, "cause": info.cause, "exit_code": info.exit_code}


@contextlib.contextmanager
def connect() -> Iterator[millgrid.Client]:
    """Logs in by the function's IAM role, or by MILLGRID_TOKEN, to the grid of MILLGRID_ENDPOINT and MILLGRID_CA."""
    program = os.environ.get("MILLGRID_PROGRAM") or str(Path(__file__).with_name("bin") / "millgrid")
    login = [program, "login", f"--timeout={CALL_SECONDS}s", *([] if "MILLGRID_TOKEN" in os.environ else ["--aws"])]
    with tempfile.TemporaryDirectory() as home:
        ended = subprocess.run(login, env={**os.environ, "HOME": home}, capture_output=True, text=True, check=False)
        if ended.returncode:
            raise LoginFailed(ended.stderr.strip())
        identity = Path(home, ".config/millgrid/identity/grid")
        with millgrid.Client(cert=identity / "cert.pem", key=identity / "key.pem", timeout=CALL_SECONDS) as client:
            yield client
