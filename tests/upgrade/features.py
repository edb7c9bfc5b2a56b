"""The parts of the scenario that depend on the rules version."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from grid import CheckError, expect, until

if TYPE_CHECKING:
    from scenario import Upgrade

#: Workers in a pool of their own, so that their reservation holds up no other job.
NODES = ["node-1", "node-2"]
#: Enough one-second tasks to keep a slot busy until all workers are upgraded.
SWEEP_TASKS = 150


class Version8:
    """Keeps multi-node jobs, a reservation, a preemptible task, archives and a schedule in use during the upgrade."""

    def __init__(self, upgrade: Upgrade) -> None:
        self.upgrade = upgrade
        self.grid = grid = upgrade.grid
        (grid.root / "work/project").mkdir()
        (grid.root / "work/project/text").write_text("shipped\n")
        timing = ["--cron", "* * * * *", "--overlap", "allow", "--name", "{slot}"]
        grid.run("schedule", "set", "minutely", *timing, "--cpus", "0.25", "--ship", "project", "--", "cat", "text")
        self._start_multi_node_jobs()

        grid.run("queue", "create", "night", "--preemptible", "--min-run", "0", "--tier=-1")
        script = f"{upgrade.is_second_run} || {{ echo started; exec sleep 3600; }}"
        self.victim = upgrade.submit(script, [], "--queue", "night", "--constraint", "host=plain", cpus=2, attempts=2)
        until("the preemptible task runs", lambda: grid.output(self.victim))

    def _start_multi_node_jobs(self) -> None:
        """Starts one job, and leaves another waiting for its workers."""
        grid, upgrade = self.grid, self.upgrade
        for name in NODES:
            grid.configure(name, multi_node=True, pool="nodes")
            grid.add_worker(name, {"host": "node"})
        grid.run("queue", "create", "nodes")
        options = ["--queue", "nodes", "--nodes", "2", "--constraint", "host=node", "--ship", "project"]
        script = f"cat text; until test -e {upgrade.gate}; do sleep 0.2; done"
        first, _ = (upgrade.submit(script, ["shipped"] * 2, *options, cpus=3, tasks=2) for _ in range(2))
        until("both nodes run", lambda: len(grid.output(first)) == 2)
        upgrade.running.append(first)

    def evict(self) -> None:
        """Evicts the task that the old release started."""
        self.upgrade.check(self.upgrade.submit("true", [], "--constraint", "host=plain", cpus=2))
        self.upgrade.check(self.victim)
        expect("the evictions", self.grid.json("queue", "show", "night")["evictions"] > 0, True)

    def check_schedule(self) -> None:
        """Checks that the schedule still fires, and that no slot has run twice."""
        listing = ["ls", "--all", "--label", "millgrid/schedule=minutely"]
        before = len(self.grid.json(*listing))
        until("the schedule fires", lambda: len(self.grid.json(*listing)) > before)
        self.grid.run("schedule", "pause", "minutely")
        runs = self.grid.json(*listing)
        expect("the number of runs", len(runs), len({run["name"] for run in runs}))
        self.upgrade.outputs.update({run["id"]: ["shipped"] for run in runs})


class Version9:
    """Uses results, cost limits, budgets and revisions, as soon as the grid has them."""

    def __init__(self, upgrade: Upgrade) -> None:
        self.upgrade = upgrade
        self.grid = upgrade.grid
        self.revised = upgrade.submit("printenv FIX", ["fixed"], attempts=2)
        self.grid.wait_for(self.revised, ["failed"])
        self.commands = [
            ["submit", "--out", "result", "--", "sh", "-c", "echo kept > result"],
            ["submit", "--max-cost", "5", "--", "true"],
            ["budget", "set", "lab", "--limit", "100"],
            ["retry", str(self.revised), "--env", "FIX=fixed"],
        ]

    def check_refused(self) -> None:
        """Checks that all commands are refused, which they must be while any coordinator is old."""
        for command in self.commands:
            expect_rules_too_old(self.upgrade, command)

    def start(self, programs: Path) -> None:
        """Runs the commands with the command line in this directory."""
        stored, limited, *_ = (self.grid.run(*command, programs=programs) for command in self.commands)
        self.stored = int(stored)
        self.upgrade.outputs.update({self.stored: [], int(limited): []})
        self.upgrade.check(int(limited))

    def check_waiting(self) -> None:
        """Checks that the jobs which workers before version 9 would get wrong wait for new ones."""
        for job in (self.stored, self.revised):
            expect(f"job {job} among old workers", self.grid.json("show", str(job))["state"], "queued")

    def check(self) -> None:
        """Checks the commands' effects once the workers are upgraded."""
        grid, new = self.grid, self.upgrade.new
        self.upgrade.check(self.stored)
        grid.run("job", "fetch", str(self.stored), "--to", "fetched", programs=new)
        expect("the fetched result", (grid.root / "work/fetched/result").read_text(), "kept\n")
        expect("the budgets", [budget["limit"] for budget in grid.json("budget", "ls", programs=new)], [100])


class Version10:
    """Keeps a staged sweep running, whose next task the old release prepares before its slot is free."""

    def __init__(self, upgrade: Upgrade, rules: int) -> None:
        self.upgrade = upgrade
        self.grid = grid = upgrade.grid
        grid.configure("sweeper", pool="sweeps")
        grid.add_worker("sweeper", {"host": "sweeper"}, cpus=1)
        grid.run("queue", "create", "sweeps")

        # The last task waits for the gate, however long the upgrade takes.
        pause = f"until test -e {upgrade.gate}; do sleep 1; test {{index}} = {SWEEP_TASKS - 1} || break; done"
        script = f"{pause}; echo $(cat in) {{index}} > result"
        options = ["--queue", "sweeps", "--constraint", "host=sweeper", "--array", f"0-{SWEEP_TASKS - 1}"]
        files = ["--in", "s3://dev/made/made.txt:in", "--out", "result"]
        self.sweep = upgrade.submit(script, [], *options, *files, cpus=1, tasks=SWEEP_TASKS)
        upgrade.running.append(self.sweep)
        if rules == 10:
            until("a task is granted ahead", self._has_task_ahead)
        else:
            # A task whose inputs are fetched ahead stays queued.
            until("the sweep is under way", lambda: grid.json("show", str(self.sweep))["tasks"]["succeeded"])

    def _has_task_ahead(self) -> bool:
        counts: dict[str, int] = self.grid.json("show", str(self.sweep))["tasks"]
        return counts["leased"] > 0 and counts["leased"] + counts["running"] > 1

    def check(self) -> None:
        """Checks that every task has published its own result."""
        grid = self.grid
        grid.wait_for(self.sweep)
        grid.run("job", "fetch", str(self.sweep), "--to", "sweep", programs=self.upgrade.new)

        results = {path.read_text() for path in (grid.root / "work/sweep").rglob("result")}
        expect("the sweep's results", results, {f"made {index}\n" for index in range(SWEEP_TASKS)})


class Version11:
    """Uses `--stall`, which needs coordinators and a worker of version 11."""

    def __init__(self, upgrade: Upgrade) -> None:
        self.upgrade = upgrade
        self.grid = upgrade.grid
        self.command = ["submit", "--cpus", "0.25", "--stall", "5s", "--retries", "0", "--", "sleep", "3600"]

    def check_refused(self) -> None:
        """Checks that the job is refused, which it must be while any coordinator is old."""
        expect_rules_too_old(self.upgrade, self.command)

    def start(self) -> None:
        """Submits a job that hangs. A worker before version 11 would never end it."""
        self.hung = int(self.grid.run(*self.command, programs=self.upgrade.new))

    def check_waiting(self) -> None:
        """Checks that no old worker has got the job."""
        expect("the hung job among old workers", self.grid.json("show", str(self.hung))["state"], "queued")

    def check(self) -> None:
        """Checks that a worker has ended the job, and that the old command line can show it."""
        self.grid.wait_for(self.hung, ["failed"])
        shown = self.grid.json("show", str(self.hung), "--tasks", programs=self.upgrade.new)
        expect("the hung task's cause", shown["task_list"][0]["cause"], "stalled")


class Cordon:
    """Keeps a job waiting for a worker that the old release has cordoned."""

    def __init__(self, upgrade: Upgrade) -> None:
        self.upgrade = upgrade
        self.grid = grid = upgrade.grid
        grid.configure("spare", pool="spares")
        grid.add_worker("spare", {"host": "spare"}, cpus=0.125)
        grid.run("worker", "cordon", "spare", "--reason", "repairs")
        self.job = upgrade.submit("true", [], "--constraint", "host=spare", cpus=0.125)

    def check(self) -> None:
        """Checks that the cordon has outlasted the upgrade, and that the old command line can lift it."""
        worker = self.grid.json("worker", "show", "spare")
        expect("the cordoned worker", (worker["state"], worker["reason"]), ("cordoned", "repairs"))
        expect("its job", self.grid.json("show", str(self.job))["state"], "queued")

        self.grid.run("worker", "uncordon", "spare")
        self.upgrade.check(self.job)


def expect_rules_too_old(upgrade: Upgrade, command: list[str]) -> None:
    """Checks that the grid refuses a command of the new release for its rules version."""
    try:
        answer = upgrade.grid.run("-o", "json", *command, programs=upgrade.new)
    except CheckError as error:
        if "RULES_TOO_OLD" not in str(error):
            raise
    else:
        raise CheckError(f"`millgrid {' '.join(command)}` was accepted too early: {answer}")
