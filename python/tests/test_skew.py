"""A job is not sent to a grid that would drop one of its fields."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from millgrid import DevClient
from millgrid._connection._config import Settings
from millgrid._errors import Conflict
from millgrid._connection._grid import Grid
from millgrid._connection._skew import FIELDS, Rules
from millgrid._base._wire import GET_HISTORY, PLAN_JOBS, SUBMIT_JOB, SUBMIT_JOBS, jobs

RELEASED = [("image", 7), ("reuse", 7), ("outputs.stream", 7), ("checkpoint", 6), ("requeue_exit", 6), ("secrets", 5)]
USES = {
    "image": jobs.JobSpec(image=jobs.Image(reference="debian")),
    "reuse": jobs.JobSpec(reuse=True),
    "outputs.stream": jobs.JobSpec(outputs=[jobs.Output(), jobs.Output(stream=True)]),
    "checkpoint": jobs.JobSpec(checkpoint=jobs.Checkpoint(path="a")),
    "requeue_exit": jobs.JobSpec(requeue_exit=85),
    "secrets": jobs.JobSpec(secrets={"A": "file:a"}),
}


def test_the_table_has_every_version_that_the_spec_states() -> None:
    source = (Path(__file__).parents[2] / "proto/proto/millgrid/v1/spec.proto").read_text()
    stated = set(re.findall(r"(\w+) = \d+; +// Since rules (\d+)", source))
    assert {(name.split(".")[-1], str(rules)) for name, rules, _ in FIELDS} == stated
    assert [(name, rules) for name, rules, _ in FIELDS if name in USES] == RELEASED


@pytest.mark.parametrize(("field", "rules"), RELEASED)
def test_a_new_field_waits_for_the_rules_that_know_it(field: str, rules: int, monkeypatch: pytest.MonkeyPatch) -> None:
    history = jobs.History(rules_version=rules - 1)
    called: list[Any] = []

    def ask(method: Any, request: Any, **_: Any) -> Any:
        called.append(method)
        return history if method is GET_HISTORY else method.response()

    grid = Grid(Settings(("https://a:1",), b"", b"", b"", dev=True))
    monkeypatch.setattr(grid, "_connection", lambda *_: (0, SimpleNamespace(generation=1, belongs=True, try_timeout=10, ask=ask)))
    grid.call(SUBMIT_JOB, jobs.SubmitJobRequest(spec=jobs.JobSpec(outputs=[jobs.Output()])))
    assert called == [SUBMIT_JOB], "a plain job costs no question"

    specs = [jobs.JobSpec(), USES[field]]
    calls: list[tuple[Any, Any]] = [
        (SUBMIT_JOB, jobs.SubmitJobRequest(spec=USES[field])),
        (SUBMIT_JOBS, jobs.SubmitJobsRequest(specs=specs)),
        (PLAN_JOBS, jobs.PlanJobsRequest(specs=specs)),
    ]
    for method, request in calls:
        with pytest.raises(Conflict) as refused:
            grid.call(method, request)
        assert (refused.value.reason, refused.value.field) == ("RULES_TOO_OLD", field)
    assert called[1:] == [GET_HISTORY] * 3

    history.rules_version = rules
    for method, request in calls:
        grid.call(method, request)
    assert called[4:] == [GET_HISTORY, SUBMIT_JOB, SUBMIT_JOBS, PLAN_JOBS]


def test_a_grid_at_rules_9_refuses_what_needs_rules_10(
    client: DevClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = client.submit(["sh", "-c", "test {index}$OK != 1"], array=2).wait(60)
    (tmp_path / "0").touch()
    monkeypatch.setattr(client._grid._rules, "_followed", 9)
    monkeypatch.setattr(Rules, "follows", lambda self, rules, ask: rules <= 9)

    uses: list[Callable[[], object]] = [
        lambda: job.fetch(tmp_path, revision=0),
        lambda: job.outputs(revision=0),
        lambda: job.retry(dependents="all"),
        lambda: client.submit(["true"], each=["a"], outputs=["n"], reuse="row"),
        lambda: client.submit(["true"], inputs=[f"rows:{job.id}"]),
        lambda: client.submit(["true"], inputs={"x": f"{tmp_path}/{{index}}"}),
    ]
    for use in uses:
        with pytest.raises(Conflict, match="the grid follows rules 9, and `.*` needs 10"):
            use()
    assert [task.attempt for task in job.retry(unfinished=True, env={"OK": "1"}).wait(60).tasks()] == [1, 2]
