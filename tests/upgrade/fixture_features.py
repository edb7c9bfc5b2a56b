"""The part of a fixture that needs rules version 8: multi-node jobs, evictions, schedules, archives, declared pools."""

from __future__ import annotations

import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

from grid import Grid, expect, until

#: Its machines are too small for any job, so the pool never grows.
POOL = {"max": 3, "idle_s": 300, "labels": {"team": "a"}, "machine": {"cpus": 0.5}, "prices": {"t3.nano": 0.25}}


class Features:
    """Adds the features to a grid, and collects what a later release must make of them."""

    def __init__(self, grid: Grid) -> None:
        self.grid = grid
        #: Commands whose JSON output must survive the upgrade.
        self.commands: list[list[str]] = []
        #: Held jobs and paused schedules, each with the output that it must have.
        self.held: list[dict[str, Any]] = []
        self.schedules: list[dict[str, Any]] = []
        self._parameters: list[dict[str, str]] = []
        grid.variables["AWS_ENDPOINT_URL_SSM"] = serve_parameters(self._parameters)
        grid.configure("c1", aws_region="us-east-1", declared_pools="ssm:/fixture/pools")

    def add_finished(self, name: str) -> None:
        """Declares a pool, and runs a schedule and a multi-node job that is evicted once, on two new workers."""
        grid = self.grid
        self._parameters.append({"Name": f"/fixture/pools/{name}", "Value": json.dumps(POOL | {"groups": [name]})})
        grid.stop("c1")
        grid.start("c1", grid.programs)
        until("the pool is declared", lambda: grid.json("pool", "show", name)["declared"])
        grid.run("pool", "set", name, "--max", "2")

        # The fixture's queued jobs must not start on these workers.
        grid.run("queue", "pause", "default")
        workers = [f"{name}-1", f"{name}-2"]
        for worker in workers:
            grid.configure(worker, multi_node=True)
            grid.add_worker(worker, {"part": name})
        (grid.root / "work" / name).mkdir()
        (grid.root / "work" / name / "text").write_text(f"shipped for the {name}\n")
        jobs = [*self._evict(name), self._schedule(name)]
        for worker in workers:
            grid.run("worker", "drain", worker)
        grid.run("queue", "resume", "default")

        self.commands += [["show", str(job), "--tasks", "--attempts"] for job in jobs]
        self.commands += [[kind, "show", name] for kind in ("pool", "queue", "schedule")]

    def add_held(self, name: str) -> None:
        """Submits a held multi-node job with the archive of `add_finished`."""
        script = "echo $MILLGRID_NODE_RANK of $MILLGRID_NODES: $(cat text)"
        job = self.grid.submit("--hold", "--nodes", "2", "--ship", name, "--", "sh", "-c", script)
        self.held.append({"job": job, "output": [f"{rank} of 2: shipped for the {name}" for rank in range(2)]})

    def _evict(self, name: str) -> list[int]:
        grid = self.grid
        grid.run("queue", "create", name, "--preemptible", "--min-run", "0", "--max-grace", "7s", "--tier=-1")
        whole_worker = ["--cpus", "4", "--constraint", f"part={name}"]
        script = "cat text; test {attempt} = 2 || exec sleep 600"
        victim = grid.submit("--queue", name, "--nodes", "2", "--ship", name, *whole_worker, "--", "sh", "-c", script)
        until("both nodes run", lambda: len(grid.output(victim)) == 2)
        urgent = grid.submit("--queue", "nightly", *whole_worker, "--", "true")
        expect("the victim", grid.wait_for(victim)["state"], "succeeded")
        expect("whether it was evicted", grid.json("queue", "show", name)["evictions"] > 0, True)
        return [victim, urgent]

    def _schedule(self, name: str) -> int:
        grid = self.grid
        timing = ["--cron", "30 2 29 2 *", "--tz", "Europe/Berlin", "--overlap", "queue"]
        grid.run("schedule", "set", name, *timing, "--queue", name, "--ship", name, "--", "cat", "text")
        grid.run("schedule", "backfill", name, "--from", "2024-01-01", "--to", "2024-12-31")
        job: int = until("the slot has a run", lambda: grid.json("schedule", "show", name)["runs"])[0]["job_id"]
        expect("the run", grid.wait_for(job)["state"], "succeeded")
        # What an active schedule does would depend on the date of the test.
        grid.run("schedule", "pause", name)
        self.schedules.append({"name": name, "output": grid.output(job)})
        return job


def serve_parameters(parameters: list[dict[str, str]]) -> str:
    """Starts a stand-in for Parameter Store that answers every call with this list, and returns its URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(json.dumps({"Parameters": parameters}).encode())

    server = HTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"
