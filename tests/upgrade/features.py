"""The parts of the scenario that depend on the rules version."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from grid import CheckError, expect, until

if TYPE_CHECKING:
    from scenario import Upgrade

#: Workers in a pool of their own, so that their reservation holds up no other job.
NODES = ["node-1", "node-2"]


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
            try:
                answer = self.grid.run("-o", "json", *command, programs=self.upgrade.new)
            except CheckError as error:
                if "RULES_TOO_OLD" not in str(error):
                    raise
            else:
                raise CheckError(f"`millgrid {' '.join(command)}` was accepted too early: {answer}")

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
