"""What the grid deletes as time passes, what it keeps, and what users are told."""

from __future__ import annotations

import datetime
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import millgrid
import pytest
from clocks import DAY, HOUR, Clock
from millgrid._base import upload_clock
from test_batching import until
from test_output import command_line

WRITE = ["sh", "-c", "echo 42 > r.txt"]

#: Repeats a call and a job after each line of its input.
NOTEBOOK = """
import sys
import millgrid

client = millgrid.Client()
with client.executor() as executor:
    for _ in sys.stdin:
        mapped = millgrid.remote(client=client)(len).map([bytes(100_000), b"ab"]).results(120)
        print(mapped, executor.submit(len, bytes(2_000_000)).result(120), flush=True)
"""


@pytest.fixture
def clock(tmp_path: Path) -> Clock:
    return Clock(tmp_path)


@pytest.fixture
def shifted_grid(clock: Clock, request: pytest.FixtureRequest) -> Iterator[millgrid.DevClient]:
    """A grid whose processes all follow `clock`. S3 dates its objects by the real time."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in clock.env.items():
            patch.setenv(name, value)
        yield request.getfixturevalue("own_grid")


def produce(client: millgrid.DevClient, age_days: int = 0) -> tuple[millgrid.Job, Path]:
    """A job that has succeeded, and the file of its result."""
    job = client.submit(WRITE, outputs=["r.txt"])
    job.wait(120)

    (path,) = (client.grid.state / "s3/dev/.millgrid/results").glob(f"*/*/{job.id}/0/r.txt")
    if age_days:
        backdate(path, age_days)
    return job, path


def backdate(path: Path, days: int) -> None:
    written = time.time() - days * DAY
    os.utime(path, (written, written))


def run(client: millgrid.DevClient, *words: str) -> str:
    ended = command_line(client, *words)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def archive(client: millgrid.DevClient, job: millgrid.Job) -> None:
    """Moves the ended jobs to the history, and waits for this one."""
    run(client, "cluster", "history", "--keep-jobs", "0")
    until(lambda: job._get().retry_obstacle)


def restart(client: millgrid.DevClient, lines: str = "") -> None:
    """Restarts the coordinators with more configuration. The next leader sweeps at once."""
    for name in ("c1", "c2", "c3"):
        config = client.grid.state / f"config/{name}.toml"
        config.write_text(lines + config.read_text())
        client.grid.restart(name)


def test_results_outlast_their_lifetime_while_they_are_needed(own_grid: millgrid.DevClient) -> None:
    for_job, kept_for_job = produce(own_grid)
    written_ns = kept_for_job.stat().st_mtime_ns
    backdate(kept_for_job, 31)
    for_schedule, kept_for_schedule = produce(own_grid, age_days=31)
    unneeded, deleted = produce(own_grid, age_days=31)

    reads_unneeded = [f"job:{unneeded.id}/r.txt"]
    reader = own_grid.submit(["cat", "r.txt"], inputs=[f"job:{for_job.id}/r.txt"], hold=True)
    own_grid.set_schedule("yearly", ["true"], cron="0 0 1 1 *", inputs=[f"job:{for_schedule.id}/r.txt"])

    archive(own_grid, unneeded)
    restart(own_grid)
    until(lambda: not deleted.exists())

    assert kept_for_job.exists()
    assert kept_for_schedule.exists()
    assert "the schedule `yearly`" in command_line(own_grid, "job", "clean", str(for_schedule.id)).stderr

    # A local S3 takes a file with another time for another object.
    os.utime(kept_for_job, ns=(written_ns, written_ns))
    run(own_grid, "job", "release", str(reader.id))
    run(own_grid, "wait", str(reader.id))

    assert [one.expired for one in for_job.outputs()] == [False]
    assert [one.expired for one in unneeded.outputs()] == [True]
    assert "(expired)" in run(own_grid, "job", "outputs", str(unneeded.id))
    assert "results have expired" in run(own_grid, "show", str(unneeded.id))

    attempts: list[Callable[[], object]] = [
        lambda: own_grid.submit(["true"], inputs=reads_unneeded),
        lambda: own_grid.plan(["true"], inputs=reads_unneeded),
        lambda: own_grid.set_schedule("late", ["true"], cron="0 0 1 1 *", inputs=reads_unneeded),
    ]
    for attempt in attempts:
        with pytest.raises(millgrid.Refused, match="`r.txt` of task .* has expired"):
            attempt()


@pytest.mark.soak
def test_rows_last_while_a_job_reads_them(shifted_grid: millgrid.DevClient, clock: Clock) -> None:
    grid = shifted_grid
    read, unread = (grid.submit(["echo", "{word}"], each=[{"word": word}]) for word in ("read", "unread"))
    run(grid, "wait", str(read.id), str(unread.id))
    reader = run(grid, "submit", "--hold", "--in", f"rows:{read.id}:t.csv", "--", "grep", "read", "t.csv").strip()

    archive(grid, read)
    archive(grid, unread)
    clock.advance(2 * HOUR)
    grid.submit(["true"]).wait(120)

    run(grid, "job", "release", reader)
    run(grid, "wait", reader)
    assert "have expired" in command_line(grid, "submit", "--in", f"rows:{unread.id}:t.csv", "--", "true").stderr


@pytest.mark.soak
def test_results_are_listed_while_s3_is_silent(own_grid: millgrid.DevClient) -> None:
    job, _ = produce(own_grid)
    own_grid.grid.pause("s3")

    assert "r.txt" in run(own_grid, "job", "outputs", str(job.id))
    assert "results until" in run(own_grid, "show", str(job.id))
    own_grid.submit(["true"], inputs=[f"job:{job.id}/r.txt"], hold=True)
    own_grid.grid.resume("s3")


def test_a_retry_is_refused_once_its_input_was_cleaned(client: millgrid.DevClient) -> None:
    source, _ = produce(client)
    reader = client.submit(["false"], inputs=[f"job:{source.id}/r.txt"])
    run(client, "wait", "--any-outcome", str(reader.id))
    run(client, "job", "clean", str(source.id))

    assert "has expired or was cleaned" in command_line(client, "retry", str(reader.id), "--failed").stderr


def test_an_ended_job_tells_how_long_its_parts_are_kept(client: millgrid.DevClient) -> None:
    job, _ = produce(client)
    info = job.info()
    assert info.start_time
    assert info.end_time

    assert info.retry_until == info.end_time.replace(microsecond=0) + datetime.timedelta(days=7)
    assert info.results_until == info.start_time.replace(microsecond=0) + datetime.timedelta(days=30)
    assert info.checkpoints_until is None

    shown = json.loads(run(client, "show", str(job.id), "-o", "json"))
    assert shown["retention"]["results_until"] == f"{info.results_until:%Y-%m-%dT%H:%M:%SZ}"


def test_a_clock_that_is_ahead_deletes_no_result(shifted_grid: millgrid.DevClient, clock: Clock) -> None:
    _, young = produce(shifted_grid, age_days=8)
    old_job, old = produce(shifted_grid, age_days=31)
    produce(shifted_grid)
    archive(shifted_grid, old_job)

    clock.set_error(30 * DAY)
    restart(shifted_grid)
    until(lambda: not old.exists())

    assert young.exists()


def test_a_notebook_that_has_slept_repeats_its_calls(shifted_grid: millgrid.DevClient, clock: Clock) -> None:
    environment = {**os.environ, **shifted_grid.grid.environment()}
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", NOTEBOOK], env=environment, stdin=pipe, stdout=pipe) as notebook:
        assert notebook.stdin
        assert notebook.stdout
        os.write(notebook.stdin.fileno(), b"\n")
        assert notebook.stdout.readline() == b"[100000, 2] 2000000\n"

        # The grid drops the uploads once no job refers to them.
        ended = [info.id for info in shifted_grid.jobs(all=True)]
        run(shifted_grid, "wait", *map(str, ended))
        run(shifted_grid, "job", "rm", *map(str, ended))
        clock.advance(10 * DAY)
        shifted_grid.submit(["true"]).wait(120)

        assert notebook.communicate(b"\n", 180)[0] == b"[100000, 2] 2000000\n"


def test_a_refusal_for_a_dropped_upload_ends_the_trust_in_all() -> None:
    readings = []

    def submit() -> str:
        readings.append(upload_clock.now())
        if len(readings) == 1:
            raise millgrid.Refused("the job refers to a blob that isn't stored", reason="BLOB_NOT_FOUND")
        return "accepted"

    assert upload_clock.again_if_dropped(submit) == "accepted"
    assert readings[1] - readings[0] > DAY


def test_a_submit_that_has_used_up_an_iterator_is_not_repeated() -> None:
    def submit() -> None:
        assert list(values) == [1, 2]
        raise millgrid.Refused("the job refers to a blob that isn't stored", reason="BLOB_NOT_FOUND")

    values = iter([1, 2])
    with pytest.raises(millgrid.Refused):
        upload_clock.again_if_dropped(submit, [{"seed": values}])


def test_results_of_calls_fail_no_other_job(own_grid: millgrid.DevClient, caplog: pytest.LogCaptureFixture) -> None:
    with own_grid.executor() as executor:
        executor.submit(bytes, 100_000).result(120)
    results = own_grid.grid.state / "s3/dev/.millgrid/results"
    until(lambda: list(results.glob("*/*/*/*/millgrid_results/*")))
    (value,) = results.glob("*/*/*/*/millgrid_results/*")
    os.truncate(value, 1 << 30)

    # A new agent has no cached answer about the quota.
    restart(own_grid, "result_quota_gib = 1\n")
    for worker in ("worker-1", "worker-2"):
        own_grid.grid.restart(worker)
    job, path = produce(own_grid)
    assert job.info().state == "succeeded"

    os.truncate(path, 900 << 20)
    until(lambda: own_grid.storage().results.used_bytes == 900 << 20)
    storage = own_grid.storage()
    assert storage.call_results == millgrid.Allowance(1 << 30, 1 << 30)
    assert [one.job_id for one in storage.jobs] == [int(value.parts[-4]), job.id]
    # Each coordinator has a count of its own.
    until(lambda: "(87%)" in run(own_grid, "storage"))
    assert "(100%)" in run(own_grid, "storage", "--all")

    own_grid.submit(WRITE, outputs=["r.txt"], hold=True)
    assert "your results take over 80% of their quota of 1 GiB" in caplog.text


def test_only_the_tasks_that_would_run_need_their_inputs(client: millgrid.DevClient) -> None:
    source = client.submit(WRITE, array="1-2", outputs=["r.txt"]).wait(120)
    inputs = [f"job:{source.id}.{{index}}/r.txt"]
    reader = client.submit(["test", "{index}", "=", "2"], array="1-2", inputs=inputs).wait(120)
    (lost,) = (client.grid.state / "s3/dev/.millgrid/results").glob(f"*/*/{source.id}/2/r.txt")
    lost.unlink()

    assert client.submit(["cat", "r.txt"], array="1", inputs=inputs).wait(120).state == "succeeded"
    run(client, "retry", str(reader.id), "--failed")
    reader.wait(120)

    problem = f"task {source.id}.2 has expired"
    assert problem in command_line(client, "retry", f"{reader.id}.2").stderr
    for array in ("2", "1-3"):
        with pytest.raises(millgrid.Refused, match=problem):
            client.submit(["true"], array=array, inputs=inputs)


def test_a_file_in_the_directory_of_calls_is_an_ordinary_result(client: millgrid.DevClient, tmp_path: Path) -> None:
    def stored(job: millgrid.Job) -> tuple[int, int]:
        until(lambda: any(one.job_id == job.id for one in client.storage().jobs))
        (found,) = (one for one in client.storage().jobs if one.job_id == job.id)
        return found.result_bytes, found.call_result_bytes

    script = "mkdir millgrid_results; head -c 3000000 /dev/zero > millgrid_results/a"
    for _ in range(2):
        job = client.submit(["sh", "-c", script], outputs=["**"], reuse=True).wait(120)
        assert stored(job) == (3_000_000, 0)

    assert job.fetch(tmp_path) == [tmp_path / "millgrid_results/a"]
    reader = client.submit(["test", "-s", "a"], inputs={"a": f"job:{job.id}/millgrid_results/a"})
    assert reader.wait(120).state == "succeeded"
