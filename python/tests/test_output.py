"""What calls print, and the parameters of tasks, as Python and the command line show them."""

from __future__ import annotations

import functools
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import millgrid
import pandas
import pytest


def command_line(client: millgrid.DevClient, *words: str) -> subprocess.CompletedProcess[str]:
    variables = {**os.environ, **client.grid.environment()}
    return subprocess.run([client.grid.program, *words], env=variables, capture_output=True, text=True, timeout=60)


def train(seed: int, *, lr: float = 0.1, data: object = None) -> int:
    print("seed", seed)
    if seed == 3:
        raise ValueError("bad seed")
    return seed


def test_logs_and_explain_show_a_call_without_its_frames(client: millgrid.DevClient) -> None:
    calls = millgrid.remote(train).map([3]).wait(60)
    logs = command_line(client, "logs", str(calls.id))
    assert logs.stdout.startswith("`train` raised an exception\n1 call of `train` ended after ")
    assert logs.stderr.startswith("seed 3\nTraceback") and logs.stderr.endswith("ValueError: bad seed\n")
    explained = command_line(client, "explain", str(calls.id)).stdout
    assert "`train` raised" in explained and "ValueError: bad seed" in explained and "0 raised" not in explained
    assert command_line(client, "logs", "--stdout", str(calls.id)).stdout.startswith("0 raised gA")


def in_one_task(executor: millgrid.GridExecutor, function: Callable[[str], Any], texts: list[str]) -> list[Any]:
    calls = [executor._call(executor._options, "call", (text,), {}) for text in texts]
    snapshot, setup, _ = executor._common_part(function)
    return executor._enqueue(snapshot, setup, len(calls), calls, snapshot.name)


def test_a_future_has_the_lines_of_its_own_call(client: millgrid.Client) -> None:
    with client.executor() as executor:
        assert list(executor.submit(train, 1).logs(follow=True)) == ["seed 1\n"]
        futures = in_one_task(executor, functools.partial(print, end=""), ["a\n", "", "b\nc", ""])
    assert len({(future.job_id, future.task_index) for future in futures}) == 1
    assert [list(future.logs()) for future in futures] == [["a\n"], [], ["b\n", "c"], []]
    with client.executor() as executor:
        futures = in_one_task(executor, os.system, ["echo a", "echo b"])
    assert list(futures[1].logs()) == ["a\n", "b\n"], "lines of unknown origin are not withheld"


def test_output_is_streamed_while_a_call_runs_and_before_its_result(
    client: millgrid.Client, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def talk() -> None:
        print("first")
        while not (tmp_path / "go").exists():
            time.sleep(0.01)
        print("last", end="", file=sys.stderr)

    with client.executor(stream_output=True, name="talk") as executor:
        future, seen, deadline = executor.submit(talk), "", time.monotonic() + 60
        while "first" not in seen and time.monotonic() < deadline:
            time.sleep(0.01)
            seen += capsys.readouterr().out
        (tmp_path / "go").touch()
        assert seen.endswith(f"talk {future.job_id}.0 | first\n")
        future.result(60)
        assert capsys.readouterr().out.endswith(f"talk {future.job_id}.0 | last\n")
    calls = millgrid.remote(stream_output=True)(train).map([1, 2])
    assert calls.results(60) == [1, 2]
    lines = sorted(capsys.readouterr().out.splitlines())
    assert lines == [f"train {calls.id}.0 | seed 1", f"train {calls.id}.1 | seed 2"]


WAITING = """
import sys, time, millgrid
client = millgrid.Client()
if sys.argv[1] == "job":
    job = client.submit(["true"], hold=True, name="interrupted")
    wait = job.wait
else:
    future = client.executor(hold=True, name="interrupted").submit(abs, 1)
    while future.job_id is None:
        time.sleep(0.01)
    wait = future.result
import signal
signal.signal(signal.SIGALRM, signal.default_int_handler)
signal.setitimer(signal.ITIMER_REAL, 1)
wait()
"""


@pytest.mark.parametrize(("kind", "told"), [("job", "nothing was cancelled"), ("call", "press Ctrl-C again")])
def test_the_first_interrupt_says_what_happens(client: millgrid.DevClient, kind: str, told: str) -> None:
    command, variables = [sys.executable, "-c", WAITING, kind], {**os.environ, **client.grid.environment()}
    with subprocess.Popen(command, env=variables, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stderr is not None
            assert told in next(line for line in process.stderr if line.startswith("millgrid:"))
            if kind == "call":
                process.send_signal(signal.SIGINT)
                assert "1 call goes on" in process.stderr.read()
            process.wait(60)
        finally:
            process.kill()
    (left,) = [job for job in client.jobs() if job.name == "interrupted"]
    client.job(left.id).cancel()


def test_tasks_have_their_rows_and_failures_their_shared_value(client: millgrid.DevClient) -> None:
    job = client.submit(["test", "{seed}", "!=", "3"], sweep={"state": [1e-05, "b"], "seed": "2..3"}).wait(60)
    tasks, note = job.tasks(), "all 2 failed tasks have seed=3; no task with it succeeded"
    assert tasks[1].row == {"state": 1e-05, "seed": 3}
    frame = tasks.to_pandas()
    assert list(frame[frame["state"] == "failed"]["row.state"]) == [1e-05, "b"]
    assert list(tasks.to_polars()["seed"]) == [2, 3, 2, 3]
    assert "<td>1e-05</td><td>3</td><td>failed</td>" in tasks._repr_html_()
    assert tasks.shared_by_failures() == note and note in tasks._repr_html_() and note in job._repr_html_()
    with pytest.raises(millgrid.JobFailed, match=note):
        job.raise_for_status()
    assert note in command_line(client, "explain", str(job.id)).stdout
    assert client.submit(["true"], each=["a"]).tasks().columns()["line"] == ["a"]
    assert client.submit(["true"]).tasks()[0].row is None


@pytest.mark.parametrize("data", [[1], bytes(200_000)], ids=["small", "through S3"])
def test_the_plain_arguments_of_a_map_are_its_rows(client: millgrid.Client, data: object) -> None:
    calls = millgrid.remote(train).map([1, 3], lr=[0.5, 0.25], data=[data, data])
    assert calls.successful(60) == [1]
    assert [task.row for task in calls.tasks()] == [{"seed": 1, "lr": 0.5}, {"seed": 3, "lr": 0.25}]
    with pytest.raises(millgrid.JobFailed, match="task 1 failed with seed=3, lr=0.25"):
        calls.raise_for_status()


def test_a_data_frame_gives_its_rows_and_an_empty_input_is_refused(client: millgrid.Client) -> None:
    frame = pandas.DataFrame({"id": [1, 2], "r2": ["s3://dev/b.fq", None]})
    job = client.submit(["true"], each=frame)
    assert [task.row for task in job.tasks()] == [{"id": 1, "r2": "s3://dev/b.fq"}, {"id": 2, "r2": None}]
    each: Any
    for each in (frame, frame.to_dict("records"), [{"r2": "s3://dev/b.fq"}, {"r2": ""}]):
        with pytest.raises(millgrid.InvalidArgument, match="row 1: `{r2}` is empty"):
            client.plan(["true"], each=each, inputs={"b.fq": "{r2}"})
    assert client.plan(["true"], each=[{"lane": ""}], inputs={"b.fq": "s3://dev/b{lane}.fq"}).task_count == 1
    with pytest.raises(millgrid.InvalidArgument, match="not a list of rows"):
        client.plan(["true"], each="samples.csv")


def test_hidden_columns_and_overwritten_outputs_are_warned_of(client: millgrid.Client) -> None:
    with pytest.warns(UserWarning, match=r"write `\{row.index\}`") as warned:
        client.plan(["echo", "{index}"], each=[{"index": "ACGT"}])
    assert warned[0].filename == __file__
    with pytest.warns(UserWarning, match="all tasks publish `n.txt`"):
        job = client.submit(["touch", "n.txt"], array=2, outputs={"n.txt": "s3://dev/collided/{job}/"})
    with pytest.warns(UserWarning, match=rf"1 output of job {job.id} was overwritten \(tasks . and .\)"):
        job.wait(60)
    assert job.info().overwritten_outputs == 1


def test_a_directory_is_an_output(client: millgrid.Client) -> None:
    job = client.submit(["sh", "-c", "mkdir -p r/plots; touch r/plots/a"], outputs={"r": "s3://dev/report/{job}/"})
    assert [one.url for one in job.wait(60).outputs()] == [f"s3://dev/report/{job.id}/r/plots/a"]
