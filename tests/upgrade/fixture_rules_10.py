"""The part of a fixture that needs rules version 10.

| Kind                                       | History | Snapshot | Log |
|--------------------------------------------|---------|----------|-----|
| Superseded results and fetched directories | yes     | yes      | yes |
| Overrun budgets, with their blocked jobs   |         | yes      | yes |
| Parked tasks and trailing uploads          |         | yes      | yes |

Only version 10 parks tasks. Later ones leave them queued, and free the slot of a task that uploads.
"""

from __future__ import annotations

import contextlib
import json
import re
import socket
import threading
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from typing import Any
from urllib.parse import urlsplit

from fixture_rules_9 import POOL, PRICED
from grid import Grid, expect, until
from stored_results import read_metadata

#: The directory below the grid's root that holds the user's fetched directories, one for each part.
FETCHED = "fetched"
#: Each revision overwrites `out/text`, and writes a file that no other revision has.
REVISED_SCRIPT = 'mkdir out; echo "$PART {n} $WORD" | tee out/text > "out/$WORD"'
#: The first attempt submits a held child, and neither ends by itself.
DRIVER_SCRIPT = """test $MILLGRID_ATTEMPT = 1 || exec echo affordable
millgrid submit --hold "$@" -- sh -c 'test $MILLGRID_ATTEMPT = 1 && exec sleep 600; echo affordable'
exec sleep 600"""
#: A job that reads its attempt's number isn't parked, so these tasks ask their worker's directory whether to end.
#: A secret names that directory, which keeps its path out of the job.
STAGED_SCRIPT = """echo {index} >> "$GATE/runs-{job}"
until test -e "$GATE/open" || test -e "$GATE/open-{job}.{index}"; do sleep 0.2; done
echo "task {index} of job {job}" > staged"""
#: The tasks of a staged job. Some must stay queued, or none is parked.
STAGED_TASKS = 8


class Rules10:
    """Adds the features to a grid that has those of `Rules9`, and collects what a later release must make of them."""

    def __init__(self, grid: Grid, rules_version: int) -> None:
        self.grid = grid
        self._parks_tasks = rules_version == 10
        #: Commands whose JSON output must survive the upgrade.
        self.commands: list[list[str]] = []
        self._superseded: list[dict[str, Any]] = []
        self._overruns: list[dict[str, Any]] = []
        self._staged: list[dict[str, Any]] = []

        self._relay = UploadRelay(grid.variables["AWS_ENDPOINT_URL_S3"])
        self._gate = grid.root / "gate"
        self._gate.mkdir()
        (self._gate / "gate").write_text(str(self._gate))
        grid.variables["PATH"] += f":{grid.programs}"

    def add(self, name: str) -> None:
        """Adds all that the history, the snapshot or the log can hold. The history gets no unfinished job."""
        grid = self.grid
        queue = f"{name}-overrun"
        grid.run("queue", "create", queue)

        # The fixture's queued jobs must not start on this worker.
        grid.run("queue", "pause", "default")
        grid.configure(queue, pool=POOL)
        grid.add_worker(queue, {"instance_type": "fixture"})
        self._supersede(name)
        if name != "history":
            self._overrun(queue)
        grid.run("worker", "drain", queue)
        grid.run("queue", "resume", "default")

        if name != "history":
            self._park(name)

    def expected(self) -> dict[str, Any]:
        """What the grid holds in the end, for `expected.json`. Checks the workers' side of it."""
        for staged in self._staged:
            job = staged["job"]
            expect(f"the tasks of job {job} that have started", self._started(job), [0, 1])
            expect(f"whether task {job}.0 still uploads", self._relay.is_holding(job), True)
            if self._parks_tasks:
                expect(f"whether task {job}.2 is prepared", self._is_prepared(staged["worker"], job, index=2), True)

        grid = self.grid
        prefix = f"dev/{grid.prefix}/results"
        url = f"{grid.variables['AWS_ENDPOINT_URL_S3']}/{prefix}"
        return {
            "superseded": self._superseded,
            "overruns": self._overruns,
            "staged": self._staged,
            "result_metadata": read_metadata(grid.root / "s3" / prefix, url, grid.variables),
        }

    def _supersede(self, name: str) -> None:
        """Runs a sweep and fetches it. A retry then supersedes the results, so the directory is out of date."""
        grid = self.grid
        options = ["--queue", "nightly", "--sweep", "n=0..1", "--env", f"PART={name}", "--env", "WORD=first"]
        job = grid.submit(*options, *PRICED, "--out", "out/", "--", "sh", "-c", REVISED_SCRIPT)
        expect("the first revision", grid.wait_for(job)["state"], "succeeded")
        directory = grid.root / FETCHED / name
        grid.run("fetch", str(job), "--to", str(directory))
        record = json.loads((directory / ".millgrid-fetch.json").read_text())
        expect("the recorded tasks", [task["status"] for task in record["jobs"][0]["tasks"]], ["current"] * 2)

        grid.run("retry", str(job), "--env", "WORD=second", "--wait")
        revisions = []
        for revision in ("0", "1"):
            scratch = grid.root / f"revision-{job}-{revision}"
            grid.run("fetch", str(job), "--revision", revision, "--to", str(scratch))
            revisions.append(results_in(scratch))
        expect("the superseded results", revisions[0], results_in(directory))
        expect("the overwritten result", revisions[1]["0/out/text"], f"{name} 0 second\n")

        self._superseded.append({"job": job, "part": name, "directory": f"{FETCHED}/{name}", "revisions": revisions})
        self.commands += [["show", str(job), "--tasks", "--attempts"], ["job", "outputs", str(job)]]

    def _overrun(self, queue: str) -> None:
        """Spends a budget and its allowance, which requeues a driver and the job that it has submitted."""
        grid = self.grid
        grid.run("budget", "set", queue, "--limit", "1000", "--queue", queue)
        grid.run("pool", "set", POOL, "--price", "fixture=14400")  # 1 per CPU and second
        options = ["--queue", queue, *PRICED]
        driver = grid.submit(*options, "--", "sh", "-c", DRIVER_SCRIPT, "driver", *options)
        child = int(until("the driver has submitted its child", lambda: grid.output(driver))[0])
        until("the driver has cost something", lambda: find_budget(grid, queue)["spent"] > 1)

        grid.run("budget", "set", queue, "--limit", "1")
        grid.run("job", "release", str(child))
        until("the allowance is used up", lambda: is_overrun(find_budget(grid, queue)))
        for job in (child, driver):
            grid.wait_for(job, ["queued"])
        # A drained worker keeps its session, for which the grid's budgets would go on paying.
        grid.run("pool", "set", POOL, "--price", "fixture=0")

        self._overruns.append({"budget": queue, "jobs": [driver, child]})

    def _park(self, name: str) -> None:
        """Leaves an array of which one task uploads, one runs in its slot, and one may be parked.

        Its worker has one slot, and is too small for all other jobs.
        """
        grid = self.grid
        worker = queue = f"{name}-staged"
        grid.run("queue", "create", queue)
        grid.configure(worker, secrets_dir=str(self._gate), s3_endpoint=self._relay.url)
        grid.add_worker(worker, {f"staged_{name}": "on"}, cpus=0.25)

        options = ["--queue", queue, "--array", f"0-{STAGED_TASKS - 1}", "--cpus", "0.25", "--out", "staged"]
        options += ["--constraint", f"staged_{name}=on", "--secret", "GATE=file:gate"]
        job = grid.submit(*options, "--", "sh", "-c", STAGED_SCRIPT)
        until("the first task runs", lambda: tasks_of(grid, job)[0]["state"] == "running")
        if self._parks_tasks:
            until("the second task is prepared", lambda: self._is_prepared(worker, job, index=1))

        (self._gate / f"open-{job}.0").touch()
        until("an upload trails", lambda: self._relay.is_holding(job) and self._started(job) == [0, 1])
        states = ["running", "running", "leased" if self._parks_tasks else "queued", *["queued"] * (STAGED_TASKS - 3)]
        until(f"the tasks are {states}", lambda: [task["state"] for task in tasks_of(grid, job)] == states)
        if self._parks_tasks:
            until("the parked task is prepared", lambda: self._is_prepared(worker, job, index=2))

        self._staged.append({"job": job, "worker": worker, "tasks": tasks_of(grid, job)})

    def _started(self, job: int) -> list[int]:
        runs = self._gate / f"runs-{job}"
        return [int(index) for index in runs.read_text().split()] if runs.exists() else []

    def _is_prepared(self, worker: str, job: int, index: int) -> bool:
        return any((self.grid.root / worker / "tasks").glob(f"{job}.{index}.*"))


def check_stored(grid: Grid, expected: dict[str, Any]) -> None:
    """Checks the states on a coordinator that has opened the stored data, and has no worker."""
    for staged in expected["staged"]:
        # With the same attempts as in their part, the snapshot's tasks can't have been granted again in the log.
        expect(f"the tasks of job {staged['job']}", tasks_of(grid, staged["job"]), staged["tasks"])

    for overrun in expected["overruns"]:
        expect(f"whether {overrun['budget']} is overrun", is_overrun(find_budget(grid, overrun["budget"])), True)
        for job in overrun["jobs"]:
            reasons = [reason["reason"] for reason in grid.json("explain", str(job))["reasons"]]
            expect(f"whether job {job} waits for its budget", "budget" in reasons, True)
            expect(f"the attempts of job {job}", tasks_of(grid, job)[0]["attempt"], 1)

    for superseded in expected["superseded"]:
        job = str(superseded["job"])
        files = grid.json("fetch", job, "--revision", "0", "--to", f"stored-{job}")
        expect(f"whether the files of job {job} are superseded", [file["superseded"] for file in files], [True] * 4)


def tasks_of(grid: Grid, job: int) -> list[dict[str, Any]]:
    """The state, the attempt and the worker of each task of a job."""
    tasks = grid.json("show", str(job), "--tasks")["task_list"]
    return [{key: task[key] for key in ("state", "attempt", "worker")} for task in tasks]


def find_budget(grid: Grid, name: str) -> Any:
    """The budget with this name."""
    return next(budget for budget in grid.json("budget", "ls") if budget["name"] == name)


def is_overrun(budget: Any) -> bool:
    """Whether a budget's limit and its allowance are both spent."""
    return bool(budget["spent"] > budget["limit"] and budget["allowance_spent"] >= budget["allowance"] > 0)


def results_in(directory: Path) -> dict[str, str]:
    """The contents of a sweep's fetched results, by path."""
    return {str(path.relative_to(directory)): path.read_text() for path in sorted(directory.glob("*/out/*"))}


class UploadRelay:
    """Relays connections to S3, but never answers the upload of a staged job's first task."""

    UPLOAD = re.compile(rb"PUT \S+/(\d+)/0/staged\b")

    def __init__(self, s3_url: str) -> None:
        self._s3_port = urlsplit(s3_url).port
        #: The job of each upload whose worker still waits for the answer.
        self._held: list[int] = []
        relay = self._relay

        class Handler(BaseRequestHandler):
            def handle(self) -> None:
                with contextlib.suppress(OSError):
                    relay(self.request)

        server = ThreadingTCPServer(("127.0.0.1", 0), Handler)
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.url = f"http://127.0.0.1:{server.server_address[1]}"

    def is_holding(self, job: int) -> bool:
        """Whether a worker is waiting for the upload of this job's first task."""
        return job in self._held

    def _relay(self, worker: socket.socket) -> None:
        with socket.create_connection(("127.0.0.1", self._s3_port)) as s3:
            threading.Thread(target=self._copy_answers, args=(s3, worker), daemon=True).start()
            while chunk := worker.recv(65_536):
                if upload := self.UPLOAD.match(chunk):
                    self._hold(worker, int(upload[1]))
                    return
                s3.sendall(chunk)

    def _hold(self, worker: socket.socket, job: int) -> None:
        self._held.append(job)
        try:
            while worker.recv(65_536):
                pass
        finally:
            self._held.remove(job)

    @staticmethod
    def _copy_answers(s3: socket.socket, worker: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while chunk := s3.recv(65_536):
                worker.sendall(chunk)
