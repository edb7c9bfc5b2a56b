"""Tasks that go on from a checkpoint, and say how far they are."""

from __future__ import annotations

import sys
import time
from typing import Any

import pytest

import millgrid


def test_a_requeued_task_finds_its_checkpoint(client: millgrid.DevClient) -> None:
    script = "echo $MILLGRID_ATTEMPT >> ckpt/steps; [ $MILLGRID_ATTEMPT = 2 ] || exit 85; cat ckpt/steps"
    job = client.submit([], script=script, checkpoint="ckpt:10m", requeue_exit=85)
    assert "".join(job.wait(60).raise_for_status().logs()) == "1\n2\n"


@pytest.mark.parametrize(
    "options",
    [
        {"checkpoint": "/ckpt"},
        {"checkpoint": "."},
        {"checkpoint": "ckpt:5"},
        {"checkpoint": "ckpt", "at_most_once": True},
        {"requeue_exit": 0},
        {"inputs": {"x": "https://example.org/x"}},
    ],
)
def test_wrong_options_name_their_field(client: millgrid.DevClient, options: Any) -> None:
    with pytest.raises(millgrid.InvalidArgument) as refused:
        client.submit(["true"], **options)
    assert refused.value.field == next(iter(options))


def test_a_task_reports_its_progress(client: millgrid.DevClient) -> None:
    code = "import millgrid, time; millgrid.progress(2, 5); millgrid.notify('a\\nb'); time.sleep(600)"
    job = client.submit([sys.executable, "-c", code], env={"PYTHONPATH": ":".join(sys.path)}, time="60s")
    while job.reported(0) != millgrid.Progress(2, 5, "a b"):
        job.raise_for_status()
        time.sleep(0.05)
    job.cancel()
    assert job.wait(60).reported() is None
    with pytest.raises(millgrid.InvalidArgument):
        millgrid.progress(-1, 5)
