"""Unmodified submitit, Parsl, dask-jobqueue and Snakemake on the commands of `millgrid slurm install`."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import submitit
from submitit.core import core
from submitit.core.utils import FailedJobError, UncompletedJobError
from submitit.slurm.slurm import SlurmInfoWatcher, SlurmJob

import millgrid
from calls import add, fail, job_number, say
from conftest import PORTS

#: For a client's whole run on a busy machine, in seconds.
PATIENCE = 400


@pytest.fixture
def client() -> Iterator[millgrid.DevClient]:
    """Of a grid with no other jobs than the test's."""
    with millgrid.dev(workers=1, worker_cpus=4, port_base=PORTS + 100) as client:
        yield client


@pytest.fixture(autouse=True)
def slurm(client: millgrid.DevClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    folder = tmp_path / "bin"
    subprocess.run([client.grid.program, "slurm", "install", folder], check=True, capture_output=True)
    for name, value in client.grid.environment().items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("PATH", os.pathsep.join([str(folder), os.path.dirname(sys.executable), os.environ["PATH"]]))
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent))


@pytest.fixture
def executor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    # Its own patience is for clusters that must not be asked often.
    monkeypatch.setattr(SlurmJob, "watcher", SlurmInfoWatcher(delay_s=1))
    monkeypatch.setattr(core.Job, "_results_timeout_s", 0.5)
    executor = submitit.AutoExecutor(folder=tmp_path / "logs", cluster="slurm")
    executor.update_parameters(timeout_min=5, mem_gb=0.2, cpus_per_task=1, name="sums", slurm_array_parallelism=2)
    return executor


def test_submitit_with_arrays_failures_and_cancels(executor: Any) -> None:
    jobs = [executor.submit(add, 1, b=2), executor.submit(say, "printed", "complained"), executor.submit(fail, "spoilt")]
    mapped = executor.map_array(add, [1, 2, 3], [10, 20, 30])
    numbers = executor.submit_array([job_number, job_number])
    executor.update_parameters(slurm_additional_parameters={"hold": True})
    held = executor.submit(add, 1)
    assert not held.done()
    held.cancel()
    assert [job.result() for job in mapped] == [11, 22, 33]
    assert [job.job_id for job in mapped] == [f"{mapped[0].job_id.split('_')[0]}_{index}" for index in range(3)]
    assert [job.result() for job in numbers] == [(job.job_id, 1, 0) for job in numbers]
    assert jobs[0].result() == 3
    assert jobs[1].result() is None and "printed" in jobs[1].stdout() and "complained" in jobs[1].stderr()
    with pytest.raises(FailedJobError, match="ValueError: bad spoilt"):
        jobs[2].result()
    with pytest.raises(UncompletedJobError):
        held.result()
    assert held.watcher.get_state(held.job_id, mode="force") == "CANCELLED"


def ends(client: millgrid.Client) -> list[tuple[str, int]]:
    """The state and the number of tasks of each job, once all have ended."""
    jobs = [client.job(job.id).wait(timeout=PATIENCE) for job in client.jobs(all=True)]
    return sorted((job.state, job.task_count) for job in jobs)


def run_client(name: str) -> None:
    """Runs a function of `slurm_clients.py` in a process of its own, which takes its threads with it."""
    subprocess.run([sys.executable, "-c", f"import slurm_clients; slurm_clients.{name}()"], check=True, timeout=PATIENCE)


def test_parsl_with_failures_and_cancels(client: millgrid.Client) -> None:
    run_client("with_parsl")
    assert ends(client) == [("cancelled", 1), ("cancelled", 1), ("failed", 1), ("succeeded", 1)]


def test_dask_jobqueue_with_failures_and_cancels(client: millgrid.Client) -> None:
    run_client("with_dask")
    assert len(ends(client)) == 3 and ("cancelled", 1) in ends(client)


@pytest.mark.soak
def test_parsl_with_an_array(client: millgrid.Client) -> None:
    run_client("with_parsl_array")
    assert ends(client) == [("cancelled", 2)]


@pytest.mark.soak
def test_dask_jobqueue_with_an_array(client: millgrid.Client) -> None:
    run_client("with_dask_array")
    assert ends(client) == [("cancelled", 3)]


def snakemake(rules: str, *words: str) -> subprocess.Popen[str]:
    pytest.importorskip("snakemake", reason="Snakemake needs Python 3.11 or newer")
    Path("Snakefile").write_text(rules)
    options = "--executor slurm --jobs 9 --slurm-init-seconds-before-status-checks 1 --seconds-between-status-checks 1"
    # Tests that run in the background would hand down an ignored SIGINT.
    command = ["env", "--default-signal=INT", "snakemake", *options.split(), *words]
    return subprocess.Popen(command, stderr=subprocess.PIPE, text=True)


def test_snakemake_with_an_array_and_a_failure(client: millgrid.Client) -> None:
    rules = """
rule all:
    input: "3.square", "4.square", "spoilt"
rule square:
    output: "{n}.square"
    shell: "echo $(({wildcards.n} ** 2)) > {output}"
rule spoil:
    output: "spoilt"
    shell: "exit 3"
"""
    run = snakemake(rules, "--keep-going", "--slurm-array-jobs", "square")
    said = run.communicate(timeout=PATIENCE)[1]
    assert run.returncode == 1 and "SLURM status is: 'FAILED'" in said, said
    assert ends(client) == [("failed", 1), ("succeeded", 2)], said
    assert [Path(f"{n}.square").read_text() for n in (3, 4)] == ["9\n", "16\n"]


@pytest.mark.soak
def test_an_interrupted_snakemake_cancels_its_jobs(client: millgrid.Client) -> None:
    run = snakemake('rule long:\n    output: "never"\n    shell: "sleep 600"\n', "--verbose")
    # While Snakemake asks for states it would cancel nothing, so the signal comes in the pause after that.
    assert run.stderr and any("Checking 1 active jobs with external IDs" in line for line in run.stderr)
    give_up = time.monotonic() + PATIENCE
    while subprocess.check_output(["squeue", "-h", "-o", "%t"]) != b"R\n":
        assert time.monotonic() < give_up, "the job never runs"
    run.send_signal(signal.SIGINT)
    said = run.communicate(timeout=PATIENCE)[1]
    assert ends(client) == [("cancelled", 1)], said
