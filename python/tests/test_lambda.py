"""The Lambda function of `examples/step-functions`, as a submitter who comes in by a token."""

from __future__ import annotations

import os
import runpy
import subprocess
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import millgrid

HANDLER = Path(__file__).resolve().parents[1] / "examples/step-functions/handler.py"

Invoke = Callable[..., dict[str, Any]]


@pytest.fixture
def invoke(client: millgrid.DevClient, monkeypatch: pytest.MonkeyPatch) -> Invoke:
    admin = client.grid.environment()
    create = [client.grid.program, "token", "create", "--role", "submitter"]
    token = subprocess.run(create, env={**os.environ, **admin}, capture_output=True, text=True, check=True).stdout
    monkeypatch.setenv("MILLGRID_TOKEN", token.strip())
    monkeypatch.setenv("MILLGRID_PROGRAM", client.grid.program)
    for name in ("MILLGRID_ENDPOINT", "MILLGRID_CA"):
        monkeypatch.setenv(name, admin[name])
    handler: Invoke = runpy.run_path(str(HANDLER))["handler"]

    def call(event: dict[str, Any], left_ms: int = 900_000) -> dict[str, Any]:
        return handler(event, SimpleNamespace(aws_request_id="one", get_remaining_time_in_millis=lambda: left_ms))

    return call


def test_an_invocation_that_is_repeated_submits_one_job(invoke: Invoke) -> None:
    event = {"submit": {"command": ["sh", "-c", "exit 3"]}, "request_id": "arn:" * 100, "wait_seconds": 60}
    first = invoke(event)
    assert (first["ended"], first["state"], first["exit_code"]) == (True, "failed", 3)
    assert invoke(event) == first
    with pytest.raises(millgrid.InvalidArgument):
        invoke({"submit": {"command": ["true"], "cpu": 1}})


def test_a_job_that_outlasts_the_function_is_looked_at_later(invoke: Invoke, client: millgrid.DevClient) -> None:
    held = invoke({"submit": {"command": ["true"], "hold": True}, "wait_seconds": 600}, left_ms=20_100)
    assert not held["ended"]
    client.job(held["job"]).release()
    assert invoke({"job": held["job"], "wait_seconds": 60})["state"] == "succeeded"
