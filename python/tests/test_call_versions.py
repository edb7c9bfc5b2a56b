"""A call sees its local files as they were at its submit. `test_random_calls.py` tries that in any order."""

from __future__ import annotations

import linecache
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import millgrid
import numpy
import pytest
from millgrid._ship import archives, upload


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("project").mkdir()


def reader() -> Callable[[str], str]:
    return lambda sample: linecache.getline("in.txt", 1).strip()


@pytest.mark.parametrize(("source", "job_count"), [("a.txt", 2), ("{sample}.txt", 3)])
def test_submit_reads_a_small_input_and_equal_ones_share_jobs(
    client: millgrid.Client, source: str, job_count: int
) -> None:
    read = reader()
    futures = []
    # The lock holds back the thread that sends the calls.
    with client.executor(inputs={"in.txt": source}) as ex, ex._changed:
        for text in "1121":
            Path("a.txt").write_text(text)
            futures.append(ex.submit(read, "a"))
        Path("a.txt").unlink()
        missing = ex.submit(read, "a")

    assert [future.result() for future in futures] == list("1121")
    assert len({future.job_id for future in futures}) == job_count
    with pytest.raises(millgrid.InvalidArgument, match="a.txt"):
        missing.result()


def test_only_a_change_after_a_submit_warns_and_only_once(
    client: millgrid.Client, caplog: pytest.LogCaptureFixture
) -> None:
    file = Path("project/in.txt")
    with client.executor(ship="project") as ex:
        for text in "ab":
            file.write_text(text)
            assert ex.submit(reader(), "").result() == text
        assert "changed after" not in caplog.text

        for text in "cd":
            with ex._changed:
                future = ex.submit(reader(), "")
                file.write_text(text)
            future.result()
        assert caplog.text.count("in.txt` changed after") == 1

        with ex._changed:
            ex.submit(reader(), "")
            file.unlink()
    assert "project` changed after" in caplog.text


@pytest.mark.parametrize("option", ["ship", "modules", "inputs"])
def test_a_call_gets_what_a_link_led_to_at_its_submit(
    client: millgrid.Client, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, option: str
) -> None:
    for name in "ab":
        Path(f"{name}/src").mkdir(parents=True)
        Path(f"{name}/src/linked.py").write_text(f"NAME = {name!r}")
        for package in name, f"{name}/src":
            Path(package, "__init__.py").touch()
    monkeypatch.syspath_prepend(os.path.abspath("current/src"))
    options: dict[str, Any] = {"ship": ["current"]} if option == "modules" else {option: "current"}
    module = "linked" if option == "ship" else "current.src.linked"

    futures = []
    with client.executor(**options) as ex, ex._changed:
        for name in "ab":
            Path("current").unlink(missing_ok=True)
            Path("current").symlink_to(name)
            futures.append(ex.submit(lambda: __import__(module, fromlist=["NAME"]).NAME))

    assert [future.result() for future in futures] == ["a", "b"]
    assert "changed after" not in caplog.text


def test_a_renamed_parent_is_a_change(client: millgrid.Client, caplog: pytest.LogCaptureFixture) -> None:
    for name in "project", "other":
        Path(f"{name}/src").mkdir(parents=True)

    with client.executor(ship="project/src") as ex, ex._changed:
        ex.submit(int)
        os.rename("project", "old")
        os.rename("other", "project")
    assert "src` changed after" in caplog.text


def test_an_ignored_log_is_no_change_and_hides_no_deletion(
    client: millgrid.Client, caplog: pytest.LogCaptureFixture
) -> None:
    Path("project/.millgridignore").write_text("*.log")
    Path("project/in.txt").touch()

    with client.executor(ship="project") as ex:
        with ex._changed:
            future = ex.submit(int)
            Path("project/first.log").touch()
        future.result()
        assert "changed after" not in caplog.text

        with ex._changed:
            ex.submit(int)
            Path("project/in.txt").unlink()
            Path("project/second.log").touch()
    assert "project` changed after" in caplog.text


def map_of(
    client: millgrid.Client, way: str, remote: millgrid.RemoteFunction[..., Any], items: Any, **options: Any
) -> Any:
    if way == "map":
        return remote.map(items, **options).results(120)
    with client.flow("items") as flow:
        step = flow.map(remote, items, **options)
    return step.results(120)


@pytest.mark.parametrize("way", ["map", "flow"])
@pytest.mark.parametrize("source", ["{sample}.txt", "{index}.txt"])
def test_a_map_reads_an_items_input_as_it_takes_the_item(client: millgrid.Client, way: str, source: str) -> None:
    def items() -> Iterator[str]:
        for index, text in enumerate("1213"):
            file = Path(source.format(sample="a", index=index))
            file.write_text(text)
            yield "a"
            file.unlink()

    remote = millgrid.remote(client=client, inputs={"in.txt": source})(reader())
    assert map_of(client, way, remote, items()) == list("1213")


@pytest.mark.parametrize("way", ["map", "flow"])
def test_a_generator_changes_neither_earlier_items_nor_the_common_part(client: millgrid.Client, way: str) -> None:
    state = ["first"]
    buffer = numpy.zeros(20_000)

    def items() -> Iterator[Any]:
        for number in range(3):
            state[0] = "later"
            Path("project/in.txt").write_text("later")
            buffer[0] = number
            yield buffer

    Path("project/in.txt").write_text("first")
    remote = millgrid.remote(client=client, ship="project")(lambda one: (one[0], state[0], Path("in.txt").read_text()))
    assert map_of(client, way, remote, items(), chunksize=3) == [(number, "first", "first") for number in range(3)]


def test_a_map_warns_only_of_a_large_input_that_changes_after_its_item(
    client: millgrid.Client, caplog: pytest.LogCaptureFixture
) -> None:
    def items(names: str) -> Iterator[str]:
        for number, name in enumerate(names):
            Path(f"{name}.txt").write_text(f"{number}" + "\n" * (1 << 20))
            yield name

    remote = millgrid.remote(client=client, inputs={"in.txt": "{sample}.txt"})(reader())
    assert remote.map(items("abc")).results(120) == list("012")
    assert "changed after" not in caplog.text

    remote.map(items("dd")).wait(120)
    assert "d.txt` changed after" in caplog.text


@pytest.mark.parametrize("is_large", [False, True])
def test_a_write_through_a_mapping_reaches_the_next_map(
    client: millgrid.Client, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, is_large: bool
) -> None:
    monkeypatch.setattr(archives, "_is_settled", lambda _: True)
    if is_large:
        monkeypatch.setattr(archives, "MIN_KNOWN_BYTES", 1 << 20)
    else:
        # As if another process had the mapping.
        monkeypatch.setattr(archives, "mapped", SimpleNamespace(inodes=frozenset))

    mapping = numpy.memmap("in.bin", "u1", "w+", shape=2 << 20)
    remote = millgrid.remote(client=client, inputs=["in.bin"])(lambda _: Path("in.bin").read_bytes()[0])
    for number in 1, 2:
        mapping[0] = number
        assert remote.map([0]).results(120) == [number]

    assert "mapped" not in caplog.text.replace(os.getcwd(), "")
    assert remote.submit(0).result(120) == 2
    assert "in.bin` is mapped for writing" in caplog.text


def test_a_write_through_a_mapping_during_the_upload_only_warns(
    client: millgrid.Client, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    mapping = numpy.memmap("in.bin", "u1", "w+", shape=2 << 20)
    mapping[:16] = list(os.urandom(16))
    mapping[0] = 1
    measure = upload.measure

    def measure_and_write(source: upload.Source) -> tuple[bytes, int]:
        measured = measure(source)
        mapping[0] = 2
        return measured

    monkeypatch.setattr(upload, "measure", measure_and_write)
    with client.executor(inputs=["in.bin"]) as ex:
        assert ex.submit(lambda: Path("in.bin").read_bytes()[0]).result(120) == 2
    assert caplog.text.count("in.bin`") == 1


def test_an_index_that_is_not_the_argument_warns(client: millgrid.Client) -> None:
    for name in "01":
        Path(f"{name}.txt").write_text(name)

    def read(index: int) -> str:
        return Path("in.txt").read_text()

    remote = millgrid.remote(client=client, inputs={"in.txt": "{index}.txt"})(read)
    with pytest.warns(UserWarning, match="write `{row.index}`"):
        assert remote.map([1]).results(120) == ["0"]
    with pytest.warns(UserWarning, match="doesn't count an executor's calls"):
        client.executor(inputs={"in.txt": "{index}.txt"}).shutdown()
    assert remote.with_options(inputs={"in.txt": "{row.index}.txt"}).submit(1).result(120) == "1"


def test_paths_are_those_of_the_directory_at_submit(client: millgrid.Client, tmp_path: Path) -> None:
    for name in "ab":
        Path(f"project/{name}").mkdir()
        Path(f"project/{name}/in.txt").write_text(name)

    futures = []
    with client.executor(ship=".") as ex, ex._changed:
        for name in "ab":
            os.chdir(tmp_path / "project" / name)
            futures.append(ex.submit(reader(), ""))
    assert [future.result() for future in futures] == ["a", "b"]


@pytest.mark.parametrize(
    ("loaded", "options", "process_count", "warning_count"),
    [
        ("__import__('numpy')", {}, 3, 0),
        ("b'x' * (40 << 20)", {}, 1, 1),
        ("__import__('time').sleep(0.6)", {}, 1, 1),
        ("None", {"fresh": False}, 1, 0),
        ("None", {"initializer": int}, 1, 0),
    ],
)
def test_own_files_end_a_process_unless_it_has_a_state(
    client: millgrid.Client,
    caplog: pytest.LogCaptureFixture,
    loaded: str,
    options: dict[str, Any],
    process_count: int,
    warning_count: int,
) -> None:
    Path("project/loading.py").write_text(f"import os\nMODEL = {loaded}\nTOKEN = os.urandom(8)")
    client._told_reloads.clear()

    def work() -> object:
        Path("out").touch()
        return __import__("loading").TOKEN

    worker = f"millgrid/worker={client.workers()[0].name}"
    with client.executor(ship="project", outputs=["out"], constraints=[worker], **options) as ex:
        tokens = {ex.submit(work).result() for _ in range(3)}

    assert len(tokens) == process_count
    assert caplog.text.count("fresh=True") == warning_count


def test_a_reused_result_of_a_shared_process_warns_again(
    client: millgrid.Client, caplog: pytest.LogCaptureFixture
) -> None:
    Path("project/loading.py").write_text("MODEL = b'x' * (40 << 20)")
    Path("requirements.txt").write_text("# none\n")
    options: dict[str, Any] = {"ship": "project", "requirements": "requirements.txt", "outputs": ["out"], "reuse": True}

    def work(_: int) -> str:
        __import__("loading")
        Path("out").touch()
        return os.environ["MILLGRID_JOB_ID"]

    def run_day() -> list[str]:
        client._told_reloads.clear()
        with client.executor(constraints=[f"millgrid/worker={client.workers()[0].name}"], **options) as ex:
            return [ex.submit(work, number).result() for number in range(2)]

    assert run_day() == run_day()
    assert caplog.text.count("fresh=True") == 2


@pytest.mark.soak
def test_a_process_ends_when_the_last_of_many_outputs_of_a_job_changes(client: millgrid.Client) -> None:
    source = client.submit(["sh", "-c", "echo $MILLGRID_ATTEMPT > n"], array=110, outputs=["n"]).wait(300)
    # In the order of their paths, this is the last.
    remote = millgrid.remote(client=client, inputs={"all": f"job:{source.id}/"}, initializer=int)
    read = remote(lambda _: linecache.getline("all/99/n", 1))

    assert set(read.map(range(4)).results(120)) == {"1\n"}
    source.retry(99).wait(120)
    assert set(read.map(range(4)).results(120)) == {"2\n"}
