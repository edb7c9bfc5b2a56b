"""Calls keep files, and their job can be read the next day."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import millgrid
import pytest
from calls import add, exit_at, keep


def names(paths: list[Path], directory: Path) -> list[str]:
    return [path.relative_to(directory).as_posix() for path in paths]


def test_each_call_of_a_map_has_its_own_files_and_outcome(client: millgrid.DevClient, tmp_path: Path) -> None:
    kept = millgrid.remote(client=client, outputs=["results/"], name="keeper")(keep)
    with pytest.warns(UserWarning, match="`chunksize` is ignored"):
        kept.map(["a", "bad", "none", "b"], [1, 1, 1, 70_000], chunksize=4)

    again = client.job("keeper")
    assert isinstance(again, millgrid.Calls)
    assert again.successful(60) == ["a", "b" * 70_000]
    _, raised, unwritten, _ = again.outcomes()
    assert isinstance(raised.error, ValueError)
    assert "`keeper` returned, but its outputs were not published" in str(unwritten.error)
    assert again.tasks()[1].row == {"name": "bad", "size": 1}
    assert names(again.fetch(tmp_path), tmp_path) == ["0/results/a", "3/results/b"]


def test_futures_and_calls_of_a_flow_fetch_only_their_own_files(
    client: millgrid.DevClient, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with client.executor(outputs=["**"]) as executor:
        futures = {name: executor.submit(keep, name) for name in "abc"}
    for name, future in futures.items():
        assert names(future.fetch(tmp_path), tmp_path) == [f"results/{name}"]
    assert "also holds" in caplog.text

    with client.flow("files") as flow:
        first = flow.submit(millgrid.remote(outputs=["results/"])(keep), "d")
        second = flow.submit(add, first, "e")
    assert client.job(second.id).result(60) == "de"
    assert names(first.fetch(tmp_path, replace=True), tmp_path) == ["results/d"]
    assert [path.name for path in (tmp_path / "results").iterdir()] == ["d"]

    first.retry().wait(60)
    second.result()
    assert f"job {second.id}: the results of 1 task are out of date" in caplog.text


def test_no_call_has_the_value_of_another_call_or_attempt(client: millgrid.DevClient) -> None:
    calls = millgrid.remote(client=client, retries=0)(exit_at).map(range(5), [1] * 5, chunksize=3)
    assert [one.value for one in client.job(calls.id).outcomes(60)] == [0, None, None, 3, 4]

    # Both workers are busy, so the retry is cancelled before it begins.
    busy = client.submit(["sh", "-c", "echo; exec sleep 600"], nodes=2)
    next(busy.logs(0, follow=True))
    calls.retry(1).cancel()
    busy.cancel()
    assert calls.successful(60) == [0]


def test_a_placeholder_without_a_value_names_its_cause(client: millgrid.DevClient) -> None:
    remote = millgrid.remote(client=client, inputs={"in": "data/{name}"})(keep)
    misspelt = remote.with_options(inputs={"in": "data/{file}"})
    flow = client.flow("refused")

    mistakes: list[tuple[Callable[[], object], str]] = [
        (lambda: remote.map(["x" * 81]), "at most 80 characters, but `x+...` has 81"),
        (lambda: remote.map([["a"]]), "can't take the value of the argument `name`"),
        (lambda: remote.map(["a", "b"], chunksize=2), "`chunksize` is 2"),
        (lambda: misspelt.map(["a"]), r"`{file}` in `data/{file}` is not an argument.*\n.*\(`name`\)"),
        (lambda: remote.with_options(inputs={"in": "s3://dev/{name}"}).map(["x" * 81]), "at most 80 characters"),
        (lambda: misspelt.submit("a").result(60), "is not an argument"),
        (lambda: flow.map(misspelt, ["a"]), "is not an argument"),
        (lambda: flow.map(remote, ["a", "b"], chunksize=2), "`chunksize` is 2"),
        (lambda: flow.submit(remote, "a"), "gets no value from `flow.submit`"),
    ]
    for mistake, cause in mistakes:
        with pytest.raises(millgrid.InvalidArgument, match=cause):
            mistake()
