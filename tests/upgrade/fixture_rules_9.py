"""The part of a fixture that needs rules version 9.

| Kind                              | History | Snapshot | Log |
|-----------------------------------|---------|----------|-----|
| Revisions, results and costs      | yes     | yes      | yes |
| Jobs of webhooks and of AWS Batch | yes     | yes      | yes |
| Budgets, job definitions, outbox  |         | yes      | yes |
| Reservations and blocked jobs     |         | yes      | yes |
"""

from __future__ import annotations

import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from grid import Grid, expect, until

#: The pool whose workers have a price.
POOL = "priced"
#: Keeps a job on that pool's workers. The test gives its own worker this label too.
PRICED = ["--constraint", "instance_type=fixture"]
#: The kinds of webhooks, each with its server's answer and the state in which that leaves a message.
WEBHOOKS = {"busy": (503, "pending"), "good": (200, "delivered"), "gone": (410, "failed")}
#: No task ever runs in this image.
CONTAINER = {"image": "registry.invalid/fixture:1", "command": ["echo", "Ref::word"], "vcpus": 1, "memory": 64}


class Rules9:
    """Adds the features to a grid, and collects what a later release must make of them."""

    def __init__(self, grid: Grid) -> None:
        self.grid = grid
        #: Commands whose JSON output must survive the upgrade.
        self.commands: list[list[str]] = []
        self._results: list[dict[str, Any]] = []
        self._revised: list[dict[str, Any]] = []
        self._blocked: list[dict[str, Any]] = []
        self._reservations: list[dict[str, Any]] = []
        self._webhooks: list[dict[str, Any]] = []
        self._batch_jobs: list[str] = []
        self._definitions: list[str] = []
        #: The latest message about each job.
        self._messages: dict[int, Any] = {}

        self._server = serve_webhooks(self._messages)
        (grid.root / "secrets").mkdir()
        grid.configure("c1", secrets_dir=str(grid.root / "secrets"), webhook_servers=[self._server])
        grid.stop("c1")
        grid.start("c1", grid.programs)

        grid.run("pool", "create", POOL, "--max", "0", "--cpus", "4", "--mem", "1G")
        grid.run("queue", "create", "batch")
        grid.run("queue", "pause", "batch")

    def add(self, name: str) -> None:
        """Adds all that the history, the snapshot or the log can hold. The history gets no unfinished job."""
        grid = self.grid
        queue = f"{name}-priced"
        grid.run("queue", "create", queue)
        grid.run("budget", "set", f"{name}-grid", "--limit", "1000000")
        grid.run("budget", "set", f"{name}-queue", "--limit", "2000000", "--per", "week", "--queue", queue)
        grid.run("budget", "set", f"{name}-owner", "--limit", "3000000", "--per", "day", "--owner", "ada")

        # The fixture's queued jobs must not start on this worker.
        grid.run("queue", "pause", "default")
        grid.run("pool", "set", POOL, "--price", "fixture=14400")  # 1 per CPU and second
        grid.configure(queue, pool=POOL)
        grid.add_worker(queue, {"instance_type": "fixture"})
        revised, output = self._revise(name, queue)
        if name != "history":
            self._revised.append({"job": revised, "output": output})
            self._block(name, queue)
        grid.run("worker", "drain", queue)
        # A drained worker keeps its session, for which the grid's budgets would go on paying.
        grid.run("pool", "set", POOL, "--price", "fixture=0")
        grid.run("queue", "resume", "default")

        self._notify(name)
        self._define(name)
        if name != "history":
            self._reserve(name)

    def expected(self) -> dict[str, Any]:
        """What the grid holds in the end, for `expected.json`."""
        grid = self.grid
        budgets = grid.json("budget", "ls")
        for budget in budgets:
            expect(f"whether {budget['name']} has spending", budget["spent"] > 0, budget["limit"] > 0)
        for reservation in self._reservations:
            for job in reservation["holders"]:
                expect(f"whether job {job} still has its reservation", self._has_reservation(job), True)

        calls = [("describejobdefinitions", {}), ("describejobs", {"jobs": self._batch_jobs})]
        return {
            "budgets": budgets,
            "blocked": self._blocked,
            "revised": self._revised,
            "results": self._results,
            "reservations": self._reservations,
            "webhooks": self._webhooks,
            "definitions": self._definitions,
            "batch_calls": [{"operation": op, "request": body, "answer": self._batch(op, body)} for op, body in calls],
        }

    def _revise(self, name: str, queue: str) -> tuple[int, list[str]]:
        """Runs an array that fails until a retry changes its code and settings. Returns it with its output."""
        grid = self.grid
        project = grid.root / "work" / queue
        project.mkdir()
        (project / "run.sh").write_text(f"mkdir out; echo $1 of the {name} failed > out/text; exit 1\n")
        options = ["--queue", queue, "--array", "0-1", "--ship", queue, "--env", "FIX=none", "--out", "out/"]
        job = grid.submit(*options, *PRICED, "--", "sh", "run.sh", "{index}")
        expect("the first revision", grid.wait_for(job)["state"], "failed")

        script = f"mkdir out; echo $1 of the {name} is $FIX | tee out/text; printf '\\0\\377\\r\\n' > out/bytes\n"
        (project / "run.sh").write_text(script)
        grid.run("retry", str(job), "--ship", queue, "--env", "FIX=fixed", "--time", "1h", "--mem", "64M")
        expect("the second revision", grid.wait_for(job)["state"], "succeeded")

        for options, count in (([], 4), (["--failed"], 2)):
            directory = grid.root / f"fetched-{len(self._results)}"
            grid.run("job", "fetch", str(job), *options, "--to", str(directory))
            files = {str(path.relative_to(directory)): list(path.read_bytes()) for path in directory.glob("**/out/*")}
            expect("the number of fetched files", len(files), count)
            self._results.append({"job": job, "options": options, "files": dict(sorted(files.items()))})
        self.commands += [["show", str(job), "--tasks", "--attempts"], ["job", "outputs", str(job)]]
        return job, grid.output(job)

    def _block(self, name: str, queue: str) -> None:
        """Leaves one job at its cost limit, and one behind a budget that is spent in every period."""
        grid = self.grid
        script = "test {attempt} = 1 && exec sleep 600; echo affordable"
        costly = grid.submit("--queue", queue, "--max-cost", "0.5", *PRICED, "--", "sh", "-c", script)
        until("the job is at its cost limit", lambda: grid.json("show", str(costly))["held"])
        grid.wait_for(costly, ["queued"])
        self.commands.append(["show", str(costly), "--tasks", "--attempts"])

        spent = f"{name}-spent"
        grid.run("queue", "create", spent)
        grid.run("budget", "set", spent, "--limit", "0", "--queue", spent)
        waiting = grid.submit("--queue", spent, "--", "echo", "affordable")
        self._blocked += [
            {"job": costly, "remedy": ["job", "set", str(costly), "--max-cost", "none"]},
            {"job": waiting, "remedy": ["budget", "set", spent, "--limit", "1"]},
        ]

    def _notify(self, name: str) -> None:
        """Ends a job for each webhook. The later messages leave the outbox while the first stays."""
        for kind, (_, state) in WEBHOOKS.items():
            secret = f"{name}-{kind}"
            (self.grid.root / "secrets" / secret).write_text(f"{self._server}/{kind}\n")
            job = self.grid.submit("--hold", "--webhook", f"file:{secret}", "--", "true")
            self.grid.run("cancel", str(job))
            self._wait_for_webhook(job, state)
            self._webhooks.append({"job": job, "state": state, "message": self._messages[job]})

    def _wait_for_webhook(self, job: int, state: str) -> None:
        until(f"job {job} has called its webhook", lambda: self._messages.get(job))
        show = ["show", str(job)]
        until(f"the webhook is {state}", lambda: self.grid.json(*show)["webhook_status"]["state"] == state)

    def _define(self, name: str) -> None:
        """Registers a shared, a private and an inactive revision, and cancels an array that uses the first."""
        for word in ("shared", "private", "inactive"):
            definition = {"type": "container", "containerProperties": CONTAINER, "parameters": {"word": word}}
            self._batch("registerjobdefinition", definition | {"jobDefinitionName": name})
        self.grid.run("batch", "share", f"{name}:1")
        self._batch("deregisterjobdefinition", {"jobDefinition": f"{name}:3"})
        self._definitions.append(name)

        array = {"arrayProperties": {"size": 2}, "dependsOn": [{"type": "SEQUENTIAL"}], "tags": {"part": name}}
        request = array | {"jobName": name, "jobQueue": "batch", "jobDefinition": f"{name}:1"}
        job = self._batch("submitjob", request)["jobId"]
        self._batch("canceljob", {"jobId": job, "reason": f"for the {name}"})
        self._batch_jobs.append(job)

    def _batch(self, operation: str, request: Any) -> Any:
        script = str(Path(__file__).resolve().with_name("batch_call.py"))
        return json.loads(self.grid.run("batch", "exec", "--", sys.executable, script, operation, json.dumps(request)))

    def _reserve(self, name: str) -> None:
        """Starts a task that never ends, behind which one job reserves a queue's CPUs, and another two workers."""
        grid = self.grid
        # These workers stay in service, and are too small for the fixture's other jobs.
        for worker in (f"{name}-small-1", f"{name}-small-2"):
            grid.configure(worker, multi_node=True)
            grid.add_worker(worker, {"small": name}, cpus=0.75)
        limited, nodes = f"{name}-limited", f"{name}-nodes"
        grid.run("queue", "create", limited, "--max-cpus", "0.8")
        grid.run("queue", "create", nodes)

        pinned = ["--constraint", f"small={name}"]
        blocker = grid.submit("--queue", limited, "--cpus", "0.1", *pinned, "--", "sleep", "3600")
        grid.wait_for(blocker, ["running"])
        # A reservation enters the log only once a later job wants the room.
        large, small = (grid.submit("--queue", limited, "--cpus", cpus, "--", "true") for cpus in ("0.75", "0.6"))
        until("the queue's CPUs are reserved", lambda: self._has_reservation(large))
        gang = grid.submit("--queue", nodes, "--nodes", "2", "--cpus", "0.75", *pinned, "--", "true")
        until("the workers are reserved", lambda: self._has_reservation(gang))
        self._reservations.append({"holders": [large, gang], "queue": limited, "waiting": [large, small]})

    def _has_reservation(self, job: int) -> bool:
        summary = self.grid.json("explain", str(job))["summary"]
        phrases = ("room is reserved for it", "it has a reservation", "its part of the limits is reserved")
        return any(phrase in summary for phrase in phrases)


def serve_webhooks(messages: dict[int, Any]) -> str:
    """Starts a receiver that answers as `WEBHOOKS` says and stores each message under its job, and returns its URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            messages[message["detail"]["job"]] = message
            self.send_response_only(WEBHOOKS[self.path.lstrip("/")][0])
            self.end_headers()

    server = HTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"
