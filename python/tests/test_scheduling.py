"""Multi-node jobs, requeues, delayed starts and schedules."""

from __future__ import annotations

import asyncio
import datetime
from typing import Any

import millgrid
import pytest

UTC = datetime.timezone.utc


def test_a_job_runs_on_several_nodes_and_names_the_one_that_failed(client: millgrid.DevClient) -> None:
    script = "echo $MILLGRID_NODE_RANK/$MILLGRID_NODES $PET_NPROC_PER_NODE"
    job = client.submit(["sh", "-c", script], nodes=2, procs=3, ready_time="5m").wait(60).raise_for_status()
    assert list(job.logs()) == ["0/2 3\n", "1/2 3\n"]
    failing = client.submit(["sh", "-c", "[ {index} = 1 ] || exec sleep 600; echo broken >&2; exit 3"], nodes=2)
    with pytest.raises(millgrid.JobFailed, match="exit code 3 on node 1") as raised:
        failing.wait(60).raise_for_status()
    assert raised.value.log_tail == "broken\n"
    assert [task.cause for task in failing.tasks()] == ["gang", "exit_code"]


def test_a_requeued_task_uses_no_retry(client: millgrid.DevClient) -> None:
    job = client.submit(["sh", "-c", "[ {attempt} != 1 ] || exec sleep 600"])
    next(event for event in job.events() if event.index == 0 and event.state == "running")
    asyncio.run(millgrid.AsyncJob(job).requeue())
    (task,) = job.wait(60).raise_for_status().tasks(attempts=True)
    assert task.attempts[0].cause == "preempted"


def test_a_job_waits_for_its_start_time(client: millgrid.DevClient) -> None:
    start = datetime.datetime.now(UTC).replace(microsecond=0) + datetime.timedelta(days=1)
    job = client.submit(["true"], at=start)
    assert (job.info().not_before, job.explain().reasons[0].reason) == (start, "not_before")
    job.cancel()


def test_a_schedule_is_set_run_paused_and_deleted(client: millgrid.DevClient) -> None:
    schedule = client.set_schedule("yearly", ["echo", "{slot.date}"], cron="0 12 1 7 *", tz="Europe/Berlin")
    assert [(time.month, time.hour) for time in schedule.next_times] == [(7, 10)] * 5
    client.backfill_schedule("yearly", "2020-01-01", "2020-12-31")
    other = millgrid.AsyncClient(sync=client)
    assert [one.name for one in asyncio.run(other.schedules())] == ["yearly"]
    client.set_schedule("manual", ["echo", "{slot.date}"], cron="@yearly", overlap="allow", catch_up="0")
    run = asyncio.run(other.run_schedule("manual"))
    assert run.job_id and run.slot and run.trigger == "manual"
    assert list(client.job(run.job_id).wait(60).logs()) == [f"{run.slot.date()}\n"]
    assert client.pause_schedule("manual").paused and not client.resume_schedule("manual").paused
    for name in ("yearly", "manual"):
        client.delete_schedule(name)
    with pytest.raises(millgrid.NotFound):
        client.schedule("manual")
    with pytest.raises(millgrid.InvalidArgument):
        client.set_schedule("never", ["true"], cron="0 0 30 2 *")


@pytest.mark.parametrize(
    ("options", "field"),
    [
        ({"nodes": 0}, "nodes"),
        ({"procs": 2}, "procs"),
        ({"nodes": 2, "launch": "all"}, "launch"),
        ({"nodes": 2, "ready_time": "2d"}, "ready_time"),
        ({"nodes": 2, "array": 3}, "array"),
        ({"at": "soon"}, "at"),
        ({"at": 1800000000}, "at"),
        ({"env": {"DAY": "{slot}"}}, "env"),
    ],
)
def test_a_wrong_option_is_named(client: millgrid.DevClient, options: Any, field: str) -> None:
    with pytest.raises(millgrid.InvalidArgument) as raised:
        client.submit(["true"], **options)
    assert raised.value.field == field
