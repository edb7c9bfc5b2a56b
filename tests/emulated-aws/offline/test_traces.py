"""A job's trace goes from a real grid through a real OpenTelemetry collector, Rotel, to moto's X-Ray."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sysconfig
import threading
import time
from collections.abc import Callable, Iterator
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import boto3
import pytest
from moto.moto_server.werkzeug_app import create_backend_app
from werkzeug.serving import make_server

PROGRAMS, ROTEL = os.environ.get("MILLGRID_PROGRAMS"), find_spec("rotel")
REGION, PATIENCE = "eu-central-1", 400
Millgrid = Callable[..., str]

pytestmark = pytest.mark.skipif(not PROGRAMS or not ROTEL, reason="the programs aren't built, or rotel isn't installed")


def until(what: str, condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + PATIENCE
    while not (value := condition()):
        assert time.monotonic() < deadline, f"not within {PATIENCE} s: {what}"
        time.sleep(0.2)
    return value


@pytest.fixture
def xray() -> Iterator[Any]:
    moto = create_backend_app("xray")

    def answer(request: dict[str, Any], respond: Any) -> Any:
        # Rotel says gzip of a body that isn't compressed.
        request.pop("HTTP_CONTENT_ENCODING", None)
        return moto(request, respond)

    server = make_server("127.0.0.1", 0, answer)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.port}"
    yield boto3.client("xray", REGION, endpoint_url=url, aws_access_key_id="test", aws_secret_access_key="test")
    server.shutdown()


@pytest.fixture
def collector(xray: Any) -> Iterator[str]:
    """The URL at which the collector takes spans."""
    assert ROTEL and ROTEL.origin
    with socket.create_server(("127.0.0.1", 0)) as free:
        host, port = free.getsockname()
    command = [Path(ROTEL.origin).with_name("rotel-agent"), "start", "--exporter=aws-xray"]
    command += [f"--otlp-http-endpoint={host}:{port}", f"--otlp-grpc-endpoint={host}:0"]
    command += [f"--xray-exporter-region={REGION}", f"--xray-exporter-custom-endpoint={xray.meta.endpoint_url}"]
    keys = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_DEFAULT_REGION": REGION}

    def listens() -> bool:
        if process.poll() == 127:
            pytest.skip("rotel needs Python's shared library, which Debian has in `libpython3-dev`")
        assert process.poll() is None
        with socket.socket() as connection:
            return connection.connect_ex((host, port)) == 0

    # Rotel is linked with Python's library.
    with subprocess.Popen(command, env={**keys, "LD_LIBRARY_PATH": sysconfig.get_config_var("LIBDIR")}) as process:
        try:
            until("the collector listens", listens)
            yield f"http://{host}:{port}/v1/traces"
        finally:
            process.kill()


@pytest.fixture
def millgrid(collector: str, tmp_path: Path) -> Iterator[Millgrid]:
    """The command line of a local grid whose coordinators send to the collector."""

    def run(*words: str) -> str:
        environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path)}
        return subprocess.check_output([f"{PROGRAMS}/millgrid", *words], cwd=tmp_path, env=environment, text=True)

    try:
        run("dev", "--detach", "--workers", "1")
        for name in ["c1", "c2", "c3"]:
            config = tmp_path / f".local/state/millgrid/dev/config/{name}.toml"
            config.write_text(f'trace_endpoint = "{collector}"\n{config.read_text()}')
            run("dev", "restart", name)
        yield run
    finally:
        run("dev", "down")


def segments(xray: Any) -> list[dict[str, Any]]:
    """Each segment of the last hour, once."""
    summaries = xray.get_trace_summaries(StartTime=time.time() - 3600, EndTime=time.time() + 60)["TraceSummaries"]
    traces = [trace for one in summaries for trace in xray.batch_get_traces(TraceIds=[one["Id"]])["Traces"]]
    return list({one["Id"]: json.loads(one["Document"]) for trace in traces for one in trace["Segments"]}.values())


def test_x_ray_has_one_trace_from_the_submit_to_the_end_of_the_task(xray: Any, millgrid: Millgrid) -> None:
    submitted = time.time()
    millgrid("run", "--timeout", f"{PATIENCE}s", "--label", "events=tasks", "--", "sleep", "1")
    until("four segments arrive", lambda: len(segments(xray)) == 4)
    found = {one["name"]: one for one in segments(xray)}
    job, waiting, task, attempt = (found[name] for name in ["job", "waiting", "task", "attempt"])
    assert len({one["trace_id"] for one in found.values()}) == 1
    assert [one["parent_id"] for one in [waiting, task, attempt]] == [job["id"], job["id"], task["id"]]
    assert submitted - 5 < job["start_time"] == task["start_time"] < attempt["end_time"] < time.time() + 5
