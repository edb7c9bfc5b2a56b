"""Calls that hang, and tasks that take much longer than their siblings."""

from __future__ import annotations

import time

import millgrid
import pytest


def test_a_call_that_hangs_fails_as_stalled(client: millgrid.DevClient) -> None:
    with client.executor(stall="1s") as executor:
        future = executor.submit(time.sleep, 600)
        with pytest.raises(millgrid.CallFailed, match="no progress for 1s") as failed:
            future.result(60)
    assert failed.value.reason == "STALLED"


def test_a_job_names_its_straggler(client: millgrid.DevClient) -> None:
    job = client.submit([], script="[ $MILLGRID_TASK_INDEX = 0 ] || exec sleep 600", array=2, time="90s")
    while not (stragglers := job.stragglers()):
        job.raise_for_status()
        time.sleep(0.2)
    job.cancel()

    assert [one.index for one in stragglers] == [1]
    assert stragglers[0].seconds > stragglers[0].usual_seconds + 4
