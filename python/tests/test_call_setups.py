"""A call's options are those of its submit, or of its executor. `test_call_versions.py` has the same for its files."""

from __future__ import annotations

import datetime
import itertools
import os
import time
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path
from typing import Any

import millgrid
import pytest
from calls import fail
from millgrid._calls.call_setup import CallSetup
from millgrid._calls.options import FixedOptions
from millgrid._syntax import _when


@pytest.mark.parametrize("name", sorted(set(millgrid.CallOptions.__annotations__) - {"initializer", "initargs"}))
def test_every_option_is_copied_and_compared(name: str) -> None:
    inner = [1]
    options: Any = {name: {"key": inner}}
    first = FixedOptions.of(options)
    text = repr(first.given)
    assert FixedOptions.of(options) == first

    inner[0] = True
    assert FixedOptions.of(options) != first
    assert repr(first.given) == text


def test_an_executor_copies_its_options_and_a_remote_function_reads_them_anew(client: millgrid.Client) -> None:
    variables = {"RATE": "1"}
    remote = millgrid.remote(client=client, env=variables, constraints=iter(["!none"]))(os.getenv)  # type: ignore[call-overload]

    with client.executor(env=variables) as ex:
        futures = []
        for rate in "232":
            variables["RATE"] = rate
            futures += [ex.submit(os.getenv, "RATE"), remote.submit("RATE")]

    assert [future.result(60) for future in futures] == list("121312")
    assert remote.options["constraints"] == ["!none"]


def test_max_running_spans_a_change_of_options(client: millgrid.Client) -> None:
    def span() -> tuple[float, float]:
        start = time.monotonic()
        time.sleep(0.1)
        return start, time.monotonic()

    variables: dict[str, str] = {}
    remote = millgrid.remote(client=client, env=variables, max_running=1, cpus=0.1)(span)
    futures = []
    for variables["RATE"] in "123":
        futures.append(remote.submit())

    spans = [future.result(60) for future in futures]
    assert all(first[1] <= second[0] for first, second in itertools.pairwise(spans))


def test_max_failures_spans_a_change_of_options(client: millgrid.Client) -> None:
    variables = {"RATE": "0"}
    remote = millgrid.remote(client=client, env=variables, max_running=1, max_failures=2)(fail)
    futures = []
    with remote._executor()._changed:
        for variables["RATE"] in "1234":
            futures.append(remote.submit("always"))

    remote._executor().shutdown()
    assert [future.cancelled() for future in futures] == [False, False, True, True]


def test_a_failed_initializer_spares_the_calls_with_another(client: millgrid.Client) -> None:
    arguments = ["no number"]
    remote = millgrid.remote(client=client, initializer=int, initargs=arguments, max_running=1)(abs)
    with remote._executor()._changed:
        failed = remote.submit(-1)
        arguments[0] = "1"
        spared = remote.submit(-2)

    assert isinstance(failed.exception(60), BrokenProcessPool)
    assert spared.result(60) == 2


def test_the_first_instance_of_a_class_that_is_sent_changes_no_initializer(client: millgrid.Client) -> None:
    class Model:
        pass

    executor: Any = client.executor()
    options: Any = {"initializer": lambda: Model()}
    with executor:
        before = executor._read_options(options)[1]
        executor.submit(id, Model()).result(60)

        assert executor._read_options(options)[1] == before
        assert CallSetup.of(client, options).initializer == before


def test_a_name_means_the_newest_job_at_the_submit(client: millgrid.Client) -> None:
    def prepare(text: str) -> None:
        client.submit(["sh", "-c", f"printf {text} > out"], name="prepared", outputs=["out"]).wait(60)

    prepare("a")
    with client.executor(inputs=["job:prepared/out"]) as ex, ex._changed:
        first = ex.submit(Path("out").read_text)
        prepare("b")
        second = ex.submit(Path("out").read_text)
    assert [first.result(), second.result()] == ["a", "b"]


def test_a_time_of_day_is_that_of_the_submits_day(client: millgrid.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_when, "time", datetime.datetime(2027, 1, 4, 17, 59).timestamp)
    setup = CallSetup.of(client, {"at": "18:00"})
    monkeypatch.setattr(_when, "time", datetime.datetime(2027, 1, 4, 18, 1).timestamp)

    assert setup.resolved_options()["at"] == datetime.datetime(2027, 1, 4, 18).astimezone()


def test_fresh_gives_each_call_a_process_unless_there_is_a_chunksize(client: millgrid.Client) -> None:
    def process(_: int) -> int:
        return os.getpid()

    with client.executor(fresh=True) as ex:
        ex.submit(process, 0).result()
        assert len(set(ex.map(process, range(10)))) == 10
        assert len(set(ex.map(process, range(4), chunksize=4))) == 1


@pytest.mark.parametrize(
    ("source", "options", "warning_count"),
    [
        ("import random\nrandom.seed(42)", {}, 1),
        ("from numpy.random import rand, seed\ndef begin(): seed(1)\nbegin()\nrand(3)", {"initializer": int}, 1),
        ("import random\nrandom.Random().seed(1)\nrandom.random()", {}, 0),
        ("import numpy\nnumpy.random.rand(10**6)", {}, 0),
    ],
)
def test_seeding_at_import_warns_once(
    client: millgrid.Client,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    source: str,
    options: dict[str, Any],
    warning_count: int,
) -> None:
    (tmp_path / "drawing.py").write_text(source)
    client._told_reloads.clear()

    with client.executor(ship=tmp_path, **options) as ex:
        for _ in range(2):
            ex.submit(lambda: __import__("drawing").__name__).result()

    assert caplog.text.count("`drawing` seeds") == warning_count


def test_an_inline_map_copies_its_function_once() -> None:
    state = [0]
    items = (state.append(number) for number in range(2))  # type: ignore[func-returns-value]

    assert list(millgrid.InlineExecutor().map(lambda _: len(state), items)) == [1, 1]
