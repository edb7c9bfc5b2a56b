"""Results come back without AWS credentials, and a retry runs fixed code."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import millgrid
import pytest


def tree(directory: Path) -> dict[str, str]:
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def without_boto3(client: millgrid.DevClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "boto3", None)
    monkeypatch.setattr(client._storage, "_s3", None)


@pytest.mark.usefixtures("without_boto3")
def test_a_sweep_is_fixed_and_fetched(
    client: millgrid.DevClient, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    project = tmp_path / "project"
    project.mkdir()
    (project / "fit").write_text("mkdir out; printf old > 'out/a b'; test $1 = -1")
    with client.flow("fix") as flow:
        job = flow.submit(["sh", "fit", "{x}"], sweep={"x": [-1, "=A1"]}, ship=project, outputs=["out/"])
        merge = flow.submit(["sh", "-c", "cat parts/*/out/*"], inputs={"parts": job.output()})
        each = flow.submit(["cat", "a b"], array=2, after_element=job, inputs=[job.output("out/a b", "{index}")])
    assert [one.wait(60).state for one in (job, merge, each)] == ["failed", "skipped", "skipped"]
    assert job.fetch(tmp_path / "ours") == [tmp_path / "ours/0/out/a b"]
    assert "no results from 1 of 2 tasks: 1 failed" in caplog.text

    (project / "fit").write_text("mkdir out; printf $WORD > 'out/a b'")
    job.retry(failed=True, ship=project, env={"WORD": "new"}, time="1h", dependents=True)
    assert "".join(merge.wait(60).logs()).strip() == "oldnew"
    assert [(task.state, task.attempt) for task in each.wait(60).tasks()] == [("succeeded", 1)] * 2
    assert [[one.revision for one in task.attempts] for task in job.tasks(attempts=True)] == [[0], [0, 1]]
    assert client.submit(["cat", "a b"], inputs=[job.output("out/a b", 1)]).wait(60).state == "succeeded"
    first, second = job.info().revisions
    assert first.project_hash != second.project_hash
    assert (str(second.time_limit), second.env) == ("1:00:00", {"WORD": "new"})

    environment = {name: value for name, value in client.grid.environment().items() if name.startswith("MILLGRID")}
    for name in ("ours", "cli"):
        (tmp_path / name).mkdir(exist_ok=True)
        (tmp_path / name / "tasks.csv").write_text("the user's own")
    for options in ([], ["--failed"]):
        job.fetch(tmp_path / "ours", failed=bool(options))
        command = [client.grid.program, "job", "fetch", str(job.id), "--to", str(tmp_path / "cli"), *options]
        subprocess.run(
            command, check=True, env={**environment, "HOME": str(tmp_path), "AWS_EC2_METADATA_DISABLED": "true"}
        )
        assert tree(tmp_path / "ours") == tree(tmp_path / "cli")
    assert tree(tmp_path / "ours/1") == {"out/a b": "new", "attempt-1/out/a b": "old"}


@pytest.mark.usefixtures("without_boto3")
def test_many_results_are_listed_fetched_and_cleaned(client: millgrid.DevClient, tmp_path: Path) -> None:
    async def main() -> None:
        script = "for i in $(seq 60); do echo > $i.txt; done; chmod +x 7.txt"
        job = await millgrid.AsyncClient(sync=client).submit(["sh", "-c", script], outputs="*.txt")
        await job.wait(60)
        assert len(await job.outputs()) == len(await job.fetch(tmp_path)) == len(tree(tmp_path)) == 60
        assert [await job.clean(), await job.clean()] == [60, 0]

    asyncio.run(main())
    assert [path.name for path in tmp_path.iterdir() if os.access(path, os.X_OK)] == ["7.txt"]


def test_a_wrong_pattern_names_and_keeps_the_files(client: millgrid.DevClient, tmp_path: Path) -> None:
    job = client.submit(["sh", "-c", "echo 1 > results.csv"], outputs=["result.csv"])
    with pytest.raises(millgrid.JobFailed, match=r"wrote `results\.csv`"):
        job.wait(60).raise_for_status()
    job.fetch(tmp_path, failed=True)
    assert tree(tmp_path) == {"attempt-1/results.csv": "1\n"}


def test_outputs_in_a_bucket_are_fetched_but_not_through_a_link(client: millgrid.DevClient, tmp_path: Path) -> None:
    job = client.submit(
        ["sh", "-c", "mkdir out; echo 1 > out/n; chmod +x out/n"], outputs={"out/": "s3://dev/fetched/{job}/"}
    )
    job.wait(60).fetch(tmp_path / "first")
    assert tree(tmp_path) == {"first/out/n": "1\n"}
    assert os.access(tmp_path / "first/out/n", os.X_OK)
    (tmp_path / "out").symlink_to("first")
    with pytest.raises(millgrid.StorageError, match="outside the directory"):
        job.fetch(tmp_path)


def test_a_destination_that_looks_like_a_key_gets_a_warning(client: millgrid.DevClient) -> None:
    with pytest.warns(UserWarning, match="write `s3://dev/x/`"):
        client.plan(["true"], outputs={"a.csv": "s3://dev/x/a.csv"})


def test_a_cancel_shortens_the_grace_period(client: millgrid.DevClient) -> None:
    job = client.submit(["sh", "-c", "trap '' TERM; echo ready; sleep 600"], grace="10m")
    assert next(job.logs(follow=True)) == "ready\n"
    assert job.cancel(grace="1s") == 1
    assert job.wait(60).state == "cancelled"
