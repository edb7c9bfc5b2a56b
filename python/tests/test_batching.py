"""The number of calls in a task follows their run time, however long they wait."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

import millgrid
import pytest
from calls import add, wait_for
from millgrid._api.executors import calls, chunks
from millgrid._calls import payload
from millgrid._calls.call_setup import CallSetup
from millgrid._calls.options import FixedOptions


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_instant_calls_share_tasks_after_a_wait_in_the_queue(
    client: millgrid.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calls, "QUEUED_PROBE_SECONDS", 1.5)
    go = tmp_path / "go"

    with client.executor() as blockers, client.executor() as executor:
        running = [blockers.submit(wait_for, str(go)) for _ in range(2)]
        until(lambda: all(future.running() for future in running))

        results = executor.map(add, range(600))
        (line,) = executor._lines.values()
        futures = [call.future for call in set(executor._open_calls)]
        until(lambda: len(line.probes) > line.min_probes > 0)
        monkeypatch.setattr(calls, "QUEUED_PROBE_SECONDS", 60)
        go.touch()

        assert list(results) == list(range(600))

    tasks = {(future.job_id, future.task_index) for future in futures}
    assert len(tasks) < 100


def test_probes_double_slowly_in_the_queue_and_quickly_once_one_has_run_long() -> None:
    line = calls.Line(payload.Snapshot.of(add), CallSetup(FixedOptions.of({}), None, "", ()), 0, "add")
    line.calls.extend(calls.Call(calls.GridFuture(), b"") for _ in range(600))
    job = calls.Job(line, [])

    def send() -> int:
        tasks = chunks.next_tasks(line, slots=2)
        for task in tasks:
            task[0].task = calls.Task(job, 0, task)
        return len(tasks)

    assert send() == 4
    assert line.ready_at() == line.probed_at + calls.QUEUED_PROBE_SECONDS
    assert [send() for _ in range(4)] == [4, 8, 16, 32]
    assert line.ready_at() is None

    first = line.probes[0].task
    assert first is not None
    first.started_at = line.probed_at + 90
    assert line.ready_at() == first.started_at + calls.QUEUED_PROBE_SECONDS
    first.started_at = line.probed_at - 90
    assert line.ready_at() == line.probed_at + calls.PROBE_SECONDS

    # When all probes run, the grid may have room for more.
    for probe in line.probes:
        assert probe.task is not None
        probe.task.started_at = line.probed_at
    assert line.ready_at() == line.probed_at + calls.PROBE_SECONDS

    # Probes that were cancelled will never be timed.
    for probe in line.probes:
        probe.future.cancel()
    assert line.ready_at() == 0

    line.seconds = 0.0001
    assert send() == 4
    assert not line.calls
