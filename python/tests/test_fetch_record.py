"""What a fetch does with a record that it can't trust. `test_results.py` has both clients share a directory."""

from __future__ import annotations

from pathlib import Path

import pytest
from millgrid import _rows
from millgrid._fetch import record
from millgrid._fetch.directory import Directory, Fetched, TaskResult
from millgrid._fetch.listing import Selection
from millgrid._wire import jobs


def job(job_id: int) -> record.FetchedJob:
    return record.FetchedJob.of(jobs.Job(id=job_id, name="fit"), None)


def record_files(directory: Path, names: list[str], row: str = "null") -> None:
    files = [record.write_file(directory, name, [b"1"]) for name in names]
    earlier = job(1)
    earlier.tasks = [record.FetchedAttempt(0, 1, 0, _rows.parse(row), record.CURRENT, False, None, False, files)]
    record.Record(jobs=[earlier]).write(directory)


def replace(directory: Path) -> str:
    return "\n".join(Directory(directory, replaces=True).settle(job(2), Selection(), Fetched(is_finished=True)))


def test_replace_follows_no_link_and_no_path_that_leads_out(tmp_path: Path) -> None:
    out = tmp_path / "out"
    out.mkdir()
    (out / "link").symlink_to(tmp_path)
    record_files(out, ["../a", "link/b", str(tmp_path / "c"), "0/deep/d"])

    assert replace(out) == "deleted 1 file of earlier fetches"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a", "b", "c", "out"]
    assert sorted(path.name for path in out.iterdir()) == [record.NAME, "link"]


@pytest.mark.parametrize(("good", "bad"), [("fetch/v1", "fetch/v2"), ('"size": 1', '"size": "1"'), ("{", "[")])
def test_a_damaged_record_deletes_nothing(tmp_path: Path, good: str, bad: str) -> None:
    record_files(tmp_path, ["a"])
    path = tmp_path / record.NAME
    path.write_text(path.read_text().replace(good, bad))

    assert "neither named nor deleted" in replace(tmp_path)
    assert (tmp_path / "a").exists()


def test_the_parameters_of_an_earlier_fetch_stay_as_they_were_written(tmp_path: Path) -> None:
    row = '{"v":3.10,"lr":1e-4,"id":123456789012345678901234,"s":"\\ud800"}'
    record_files(tmp_path, ["a"], row)
    Directory(tmp_path, replaces=False).settle(job(2), Selection(), Fetched(is_finished=True))
    assert f'"parameters": {row},' in (tmp_path / record.NAME).read_text()


def test_files_of_a_revision_that_a_restore_has_lost_pass_for_no_other_code(tmp_path: Path) -> None:
    record_files(tmp_path, ["a"])
    restored = job(1)
    restored.revisions[0].project_hash = "01"
    fetched = Fetched(results={0: TaskResult(attempt=1, revision=0, is_out_of_date=False)}, is_finished=True)

    Directory(tmp_path, replaces=False).settle(restored, Selection(failed=True), fetched)

    assert [(task.revision, task.status) for task in restored.tasks] == [(None, record.SUPERSEDED)]
