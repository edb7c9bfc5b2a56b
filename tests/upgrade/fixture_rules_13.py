"""The part of a fixture that needs rules version 13.

| Kind                                                           | History | Snapshot | Log |
|----------------------------------------------------------------|---------|----------|-----|
| Attempts with phases and curves of usage                       | yes     | yes      | yes |
| Renewed reuse records, and fetched files with changed names    | yes     | yes      | yes |
| Reservations for a pool, and paused jobs that have had a trial |         | yes      | yes |

The names change on exFAT, which needs root, `exfatprogs` and `exfat-fuse`.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path
from typing import Any

from fixture_rules_10 import FETCHED
from fixture_rules_11 import CPUS
from fixture_rules_12 import STREAK_SCRIPT
from grid import Grid, expect, until

#: The directory below the grid's root with the curves of usage, as they lie below `logs/` on S3.
CURVES = "curves"
QUEUE = "thirteen"
#: The label of the workers that run the jobs which end. It is part of their keys for reuse, so all parts share it.
LABEL = "thirteen"
#: The pool whose machines never join.
POOL = "rare"
EXFAT = Path(__file__).resolve().parents[1] / "needs/src/exfat.sh"
#: Only an attempt of over ten seconds has curves.
LONG_SCRIPT = "sleep 11; cp input.txt output.txt"
#: exFAT takes the first two names for one, and refuses the third.
NAMES = ["CD4.csv", "Cd4.csv", "12:30.csv"]
#: A trial needs a task that hasn't failed on the paused worker.
TRIAL_TASKS = 12


class Rules13:
    """Adds the features to a grid, and collects what a later release must make of them."""

    def __init__(self, grid: Grid) -> None:
        self.grid = grid
        #: Commands whose JSON output must survive the upgrade.
        self.commands: list[list[str]] = []
        self._renewals: list[dict[str, Any]] = []
        self._changed_names: list[dict[str, Any]] = []
        self._pool_reservations: list[dict[str, Any]] = []
        self._trials: list[dict[str, Any]] = []
        self._objects = grid.root / "s3/dev" / grid.prefix

        fleet = grid.root / "fleet.sh"
        fleet.write_text(f'#!/bin/sh\ntest "$2" = {POOL}\n')
        fleet.chmod(0o755)
        grid.configure("c1", fleet_command=str(fleet))
        grid.stop("c1")
        grid.start("c1", grid.programs)

        grid.run("queue", "create", QUEUE)
        # A job keeps its part of a limit for three boot times.
        grid.run("pool", "create", POOL, "--max", "9", "--cpus", "1", "--mem", "1G", "--boot", "1h")

    def add(self, name: str) -> None:
        """Adds all that the history, the snapshot or the log can hold. The history gets no unfinished job."""
        grid = self.grid
        worker = f"{name}-thirteen"
        grid.add_worker(worker, {LABEL: "on"}, cpus=CPUS)
        self._record_usage()
        self._renew_record(name)
        self._change_names(name)
        if name != "history":
            self._reserve_for_pool(name)
        grid.run("worker", "drain", worker)

        if name != "history":
            self._try_paused_worker(name)

    def expected(self) -> dict[str, Any]:
        """What the grid holds in the end, for `expected.json`."""
        for reservation in self._pool_reservations:
            expect(f"whether {reservation} still holds", self._is_reserved(**reservation), True)
        for trial in self._trials:
            expect(f"whether {trial} is still paused", self._is_paused(trial["worker"], trial["job"]), True)

        return {
            "renewals": self._renewals,
            "changed_names": self._changed_names,
            "pool_reservations": self._pool_reservations,
            "trials": self._trials,
        }

    def _options(self, label: str = LABEL, queue: str = QUEUE) -> list[str]:
        return ["--queue", queue, "--cpus", str(CPUS), "--constraint", f"{label}=on"]

    def _run(self, *arguments: str) -> int:
        job = self.grid.submit(*arguments)
        expect(f"job {job}", self.grid.wait_for(job)["state"], "succeeded")
        return job

    def _record_usage(self) -> None:
        """Runs a task that stages files in and out, and lasts long enough for curves."""
        grid = self.grid
        (grid.root / "work/input.txt").write_text("staged\n")
        job = self._run(*self._options(), "--in", "input.txt", "--out", "output.txt", "--", "sh", "-c", LONG_SCRIPT)
        expect("whether staging out is timed", grid.json("show", str(job))["time_split"]["stage_out_seconds"] > 0, True)

        logs = self._objects / "logs"
        stored = until("the curves are stored", lambda: next(logs.glob(f"*/{job}.0.1.usage"), None))
        copy = grid.root / CURVES / stored.relative_to(logs)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(stored, copy)

        until("the curves have points", lambda: grid.json("task", "usage", str(job)))
        self.commands += [["show", str(job), "--tasks", "--attempts"], ["task", "usage", str(job)]]

    def _renew_record(self, name: str) -> None:
        """Reuses a result and deletes the original, so that only the renewal leads to it."""
        arguments = [*self._options(), "--reuse", "--out", "made", "--", "sh", "-c", f"echo {name} > made"]
        first = self._run(*arguments)
        second = self._run(*arguments)
        expect("the origin of the reused task", self.grid.json("show", str(second))["reused"]["job_id"], first)

        renewals = self._objects / "manifests/reuse/renewals"
        until("the record is renewed", lambda: len(list(renewals.iterdir())) > len(self._renewals))
        self.grid.run("job", "clean", str(first))
        self._renewals.append({"name": name, "job": first, "arguments": arguments})

    def _change_names(self, name: str) -> None:
        """Fetches results to a disk that can't hold their names. Each file contains its name on the worker."""
        grid = self.grid
        script = 'for name in "$@"; do echo "$name" > "$name"; done'
        job = self._run(*self._options(), "--out", "*.csv", "--", "sh", "-c", script, "names", *NAMES)

        disk = grid.root / f"{name}-exfat"
        disk.mkdir()
        directory = f"{FETCHED}/{name}-names"
        with subprocess.Popen(["bash", EXFAT, disk], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as supervisor:
            expect("the mount's report", supervisor.stdout and supervisor.stdout.readline(), b"done\n")
            files = grid.json("fetch", str(job), "--to", str(disk / "results"))
            shutil.copytree(disk / "results", grid.root / directory)

        expect("the changed names", sum(file["renamed"] for file in files), 2)
        paths = sorted(file["local_path"] for file in files)
        self._changed_names.append({"job": job, "directory": directory, "paths": paths})

    def _reserve_for_pool(self, name: str) -> None:
        """Leaves a job without workers that keeps its queue's only slot from a later job, while its pool may grow."""
        grid = self.grid
        queue = f"{name}-one-slot"
        grid.run("queue", "create", queue, "--max-running", "1")

        holder = grid.submit("--queue", queue, "--constraint", f"pool={POOL}", "--", "echo", "delivered")
        later = grid.submit(*self._options(queue=queue), "--", "echo", "later")
        until("the slot is reserved", lambda: self._is_reserved(holder, later))
        self._pool_reservations.append({"holder": holder, "later": later})

    def _is_reserved(self, holder: int, later: int) -> bool:
        reasons = self.grid.json("explain", str(later))["reasons"]
        return any(f"reserved for job {holder}," in reason["detail"] for reason in reasons)

    def _try_paused_worker(self, name: str) -> None:
        """Leaves a held array that runs a task on one worker, and has failed a trial on another, which is paused."""
        grid = self.grid
        label = f"trial_{name}"
        broken = f"{name}-tried-broken"
        grid.add_worker(f"{name}-tried-busy", {label: "on"}, cpus=CPUS)
        grid.add_worker(broken, {label: "on"}, cpus=CPUS)

        array = ["--array", f"1-{TRIAL_TASKS}", "--retries", "9", "--backoff", "1ms..1ms"]
        job = grid.submit(*self._options(label), *array, "--", "sh", "-c", STREAK_SCRIPT)
        until("the worker is paused", lambda: self._is_paused(broken, job))
        before = self._failures(job)
        until("a trial has failed", lambda: self._failures(job) > before)

        grid.run("job", "hold", str(job))
        self._trials.append({"job": job, "worker": broken})

    def _failures(self, job: int) -> int:
        """The failed attempts of a job's queued tasks."""
        tasks = self.grid.json("show", str(job), "--tasks")["task_list"]
        return sum(task["attempt"] or 0 for task in tasks if task["state"] == "queued")

    def _is_paused(self, worker: str, job: int) -> bool:
        return f"paused for job {job}," in (self.grid.json("worker", "show", worker)["reason"] or "")
