"""The part of a fixture that needs rules version 11.

| Kind                                                      | History | Snapshot | Log |
|-----------------------------------------------------------|---------|----------|-----|
| Stalled tasks, and attempts that a lost GPU has ended     | yes     | yes      | yes |
| Shipped projects, and fetched directories with provenance | yes     | yes      | yes |
| Workers with a GPU fault or a cordon                      |         | yes      | yes |

The environment that a worker has built for the projects is stored too.
"""

from __future__ import annotations

import json
import shutil
import zipfile
from pathlib import Path
from typing import Any

from fixture_rules_10 import FETCHED
from grid import Grid, expect, until

#: The directory below the grid's root that holds a copy of a worker's environments.
ENVIRONMENTS = "environments"
#: The directory of the scripted `nvidia-smi`.
GPUS = Path(__file__).resolve().parents[1] / "e2e/gpus"
#: The workers stay in service, and are too small for the fixture's other jobs.
CPUS = 0.2
#: It doesn't start the environment's Python, whose version the test's machine may lack.
PROJECT_SCRIPT = 'cat text "$VIRTUAL_ENV"/lib/*/site-packages/tool.py | tee made'
#: The first attempt loses its card. A secret names the file of the cards, which keeps its path out of the job.
GPU_SCRIPT = """test $MILLGRID_ATTEMPT = 1 || exec echo "card $CUDA_VISIBLE_DEVICES"
echo "1A 0 0 15" > "$GATE/cards"; exit 1"""


class Rules11:
    """Adds the features to a grid, and collects what a later release must make of them."""

    def __init__(self, grid: Grid) -> None:
        self.grid = grid
        #: Commands whose JSON output must survive the upgrade.
        self.commands: list[list[str]] = []
        self._parts: list[dict[str, Any]] = []
        self._workers: list[str] = []

        grid.run("queue", "create", "tiny")

    def add(self, name: str) -> None:
        """Adds all that the history, the snapshot or the log can hold. The history gets no unfinished job."""
        grid = self.grid
        cordoned = f"{name}-cordoned"
        grid.add_worker(cordoned, {f"tiny_{name}": "on"}, cpus=CPUS)
        stalled = self._stall(name)
        shipped = self._ship(name)
        reader = self._read_and_fetch(name, shipped)
        grid.run("worker", "cordon", cordoned, "--reason", f"kept for the {name}")

        faulty = f"{name}-faulty"
        self._add_gpu_worker(name, faulty)
        gpu_job = self._lose_gpu(name, faulty)

        if name == "history":
            grid.run("cancel", str(gpu_job))
            self._copy_environment(cordoned)

        jobs = {"stalled": stalled, "shipped": shipped, "reader": reader, "gpu_job": gpu_job}
        self._parts.append({"name": name, **jobs})
        self._workers += [cordoned, faulty]
        self.commands += [["show", str(job), "--tasks", "--attempts"] for job in (stalled, shipped, reader)]
        self.commands += [["show", f"{reader}.0"], ["job", "outputs", str(reader)]]

    def expected(self) -> dict[str, Any]:
        """What the grid holds in the end, for `expected.json`."""
        workers = [self.grid.json("worker", "show", name) for name in self._workers]
        expect("the workers' states", [worker["state"] for worker in workers], ["cordoned", "gpu_fault"] * 3)

        for part in self._parts:
            shown = self.grid.json("show", str(part["gpu_job"]), "--tasks", "--attempts")
            part["lost_attempt"] = shown["task_list"][0]["attempt_list"][0]

        lasting = ("name", "state", "reason", "labels", "capacity")
        return {"parts": self._parts, "workers": [{key: worker[key] for key in lasting} for worker in workers]}

    def _submit(self, name: str, *arguments: str) -> int:
        return self.grid.submit("--queue", "tiny", "--cpus", str(CPUS), "--constraint", f"tiny_{name}=on", *arguments)

    def _stall(self, name: str) -> int:
        job = self._submit(name, "--stall", "2s", "--retries", "0", "--", "sleep", "3600")
        expect("the hung job's cause", self.grid.wait_for(job)["cause"], "stalled")
        return job

    def _ship(self, name: str) -> int:
        """Runs a project whose only requirement is a wheel in it."""
        project = self.grid.root / "work/project"
        if not project.exists():
            create_project(project)
        (project / "text").write_text(f"shipped for the {name}\n")

        options = ["--ship", "project", "--requirements", "project/requirements.txt", "--out", "made"]
        job = self._submit(name, *options, "--env", "UV_PYTHON=/usr/bin/python3", "--", "sh", "-c", PROJECT_SCRIPT)
        expect("the project's job", self.grid.wait_for(job)["state"], "succeeded")
        return job

    def _read_and_fetch(self, name: str, shipped: int) -> int:
        """Fetches a job whose results are its unchanged input and a copy of it."""
        files = ["--in", f"job:{shipped}/made", "--out", "made", "--out", "copy"]
        job = self._submit(name, *files, "--", "cp", "made", "copy")
        expect("the reader", self.grid.wait_for(job)["state"], "succeeded")

        self.grid.run("fetch", str(job), "--to", str(self.grid.root / FETCHED / f"{name}-reader"))
        return job

    def _add_gpu_worker(self, name: str, worker: str) -> None:
        grid = self.grid
        gate = grid.root / f"{worker}-gate"
        gate.mkdir()
        (gate / "gate").write_text(str(gate))
        (gate / "cards").write_text("1A 0 0 0\n")

        usual = grid.variables
        grid.variables = usual | {"PATH": f"{GPUS}:{usual['PATH']}", "CARDS": str(gate / "cards")}
        grid.configure(worker, secrets_dir=str(gate), expected_gpus=1)
        grid.add_worker(worker, {f"tiny_{name}": "on"}, cpus=CPUS)
        grid.variables = usual

    def _lose_gpu(self, name: str, worker: str) -> int:
        """Leaves a job queued after its first attempt has lost the worker's only card."""
        job = self._submit(name, "--gpus", "1", "--secret", "GATE=file:gate", "--", "sh", "-c", GPU_SCRIPT)
        until("the fault is known", lambda: self.grid.json("worker", "show", worker)["state"] == "gpu_fault")
        self.grid.wait_for(job, ["queued"])
        return job

    def _copy_environment(self, worker: str) -> None:
        """Copies a worker's environment. The test fills in `STATE_DIR` and `BOOT_ID`, which tie it to one machine."""
        state_dir = self.grid.root / worker
        copy = self.grid.root / ENVIRONMENTS
        shutil.copytree(state_dir / ENVIRONMENTS, copy, symlinks=True)
        (record,) = copy.glob("*/record.json")
        boot_id = json.loads(record.read_text())["boot"].strip()

        for path in (path for path in copy.rglob("*") if not path.is_symlink()):
            path.chmod(path.stat().st_mode | 0o200)
            if path.is_file():
                content = path.read_bytes().replace(bytes(state_dir), b"STATE_DIR")
                path.write_bytes(content.replace(boot_id.encode(), b"BOOT_ID"))

        # uv's scripts and bytecode are not the release's data.
        for pattern in ("*activate*", "_virtualenv*", "*.bat", "*.pyc"):
            for path in list(copy.rglob(pattern)):
                path.unlink()


def create_project(directory: Path) -> None:
    """Writes a project that needs no package index."""
    directory.mkdir()
    (directory / "requirements.txt").write_text("--no-index\n./tool-1-py3-none-any.whl\n")

    with zipfile.ZipFile(directory / "tool-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("tool.py", "INSTALLED = True\n")
        wheel.writestr("tool-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: tool\nVersion: 1\n")
        wheel.writestr("tool-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("tool-1.dist-info/RECORD", "".join(f"{path},,\n" for path in wheel.namelist()))
