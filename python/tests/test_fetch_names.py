"""Fetches onto disks that refuse names, or take two for one."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import disks
import pytest
import test_fetch_record as fetches
from millgrid._base import system
from millgrid._fetch.disk import Disk
from millgrid._fetch.listing import Selection
from millgrid._fetch.names import Names
from millgrid._fetch.unpack import unpack
from millgrid._syntax import paths
from test_fetch_record import REPOSITORY, Grid, save, tree

grid = fetches.grid

TABLE = json.loads((REPOSITORY / "cli/base/src/local/names/cases.json").read_bytes())


@pytest.fixture
def out(tmp_path: Path) -> Iterator[Path]:
    with disks.like_windows(tmp_path):
        yield tmp_path / "out"


def named_objects(*names: str) -> dict[str, bytes]:
    return {name: name.encode() for name in names}


def originals(out: Path) -> dict[str, str]:
    """The content of each recorded file, by the name that its task gave it."""
    jobs = json.loads((out / paths.RECORD).read_bytes())["jobs"]
    files = [file for job in jobs for task in job["tasks"] for file in task["files"]]
    root = system.unlimited(out)
    return {file.get("original_path", file["path"]): (root / file["path"]).read_text("utf-8") for file in files}


@pytest.mark.parametrize("case", TABLE["cases"], ids=lambda case: case["name"])
def test_every_path_gets_the_place_in_the_shared_table(case: dict[str, Any]) -> None:
    names = Names(Disk(**TABLE["disks"][case["disk"]]))
    for original, place in case.get("earlier", ()):
        names.remember(original, place)

    for original, place in 2 * case["places"]:
        assert names.place(original) == place
        assert (names.original(place) or place) == original


def test_every_result_is_kept_inside_the_directory(grid: Grid, out: Path, caplog: pytest.LogCaptureFixture) -> None:
    equal = ["CD4.csv", "Cd4.csv", "Res/a", "res/a", "RES", "\u00e9", "\u00c9"]
    refused = [
        "run_12:30:00.log",
        "..\\up",
        "C:/x",
        "a:stream",
        "NUL",
        "end.",
        "end",
        ":" * 255,
        "/".join(["d" * 99] * 4),
    ]
    grid.objects = named_objects(*equal, *refused)

    written = grid.fetch(out, strict=True)
    assert sorted(path.read_text("utf-8") for path in written) == sorted(grid.objects)
    assert originals(out) == {name: name for name in grid.objects}
    assert os.listdir(out.parent) == ["out"]
    assert "changed 11 names" in caplog.text
    assert "`Cd4.csv` is `Cd4~f50342c6.csv`" in caplog.text

    grid.requests.clear()
    assert grid.fetch(out, replace=True) == written
    assert grid.requests == []
    assert not (out / paths.KEPT).exists()


def test_a_name_stays_with_the_result_that_had_it_first(grid: Grid, out: Path) -> None:
    grid.objects = named_objects("Cd4.csv")
    grid.fetch(out)

    grid.objects = named_objects("CD4.csv", "Cd4.csv")
    grid.fetch(out)
    assert tree(out) == {"Cd4.csv": "Cd4.csv", "CD4~82b8414a.csv": "CD4.csv"}

    grid.objects = named_objects("cd4.csv")
    grid.fetch(out, 2, replace=True)
    assert tree(out) == {"cd4.csv": "cd4.csv"}


def test_a_renamed_result_gets_its_name_once_the_earlier_one_is_gone(
    grid: Grid, out: Path, caplog: pytest.LogCaptureFixture
) -> None:
    grid.objects = named_objects("Result.csv", "Res/A", "Edited")
    grid.fetch(out)
    (out / "Edited").write_text("mine")

    grid.objects = named_objects("result.csv", "res/a", "edited")
    written = grid.fetch(out, 2, replace=True)
    assert written[1:] == [out / "res/a", out / "result.csv"]
    assert sorted(tree(out)) == ["Edited", written[0].name, "res/a", "result.csv"]
    assert "changed 1 name " in caplog.text

    (out / "Edited").unlink()
    grid.requests.clear()
    grid.fetch(out, 2)
    assert tree(out) == originals(out) == {name: name for name in grid.objects}
    assert grid.requests == []


def test_a_file_of_the_user_in_another_case_is_kept(grid: Grid, out: Path) -> None:
    out.mkdir()
    (out / "notes").write_text("mine")
    grid.objects = named_objects("NOTES")
    grid.fetch(out)
    assert sorted(tree(out).values()) == ["NOTES", "mine"]


def test_a_record_that_names_one_file_twice_is_repaired(grid: Grid, out: Path) -> None:
    grid.objects = named_objects("A", "b")
    grid.fetch(out)
    (out / "b").replace(out / "A")
    (out / paths.RECORD).write_text((out / paths.RECORD).read_text().replace('"path": "b"', '"path": "a"'))

    grid.objects = named_objects("A", "a")
    grid.fetch(out, replace=True)
    assert originals(out) == {"A": "A", "a": "a"}


def test_a_checkpoint_is_unpacked_under_accepted_names(grid: Grid, out: Path, caplog: pytest.LogCaptureFixture) -> None:
    files = {name: name for name in ("W", "w", "12:00/state", "..\\up")}
    grid.objects = {"save": save(files, {"latest": "w"})}
    grid.saves = ["save", "save"]
    for _ in range(2):
        grid.fetch(out, selection=Selection(checkpoint=True))

    assert originals(out) == {f"ckpt/{name}": name for name in files}
    assert len(grid.requests) == 1
    assert "[no-links]" in caplog.text


def test_a_link_follows_its_target_to_another_name(tmp_path: Path) -> None:
    (tmp_path / "save").write_bytes(save({"W": "upper", "w": "lower"}, {"step/latest": "../w"}))
    unpacked = unpack(tmp_path / "save", tmp_path / "new", "ckpt", Names(Disk(**TABLE["disks"]["mac"])))

    assert unpacked.files[1].original_path == "ckpt/w"
    assert (tmp_path / "new/step/latest").read_text() == "lower"
