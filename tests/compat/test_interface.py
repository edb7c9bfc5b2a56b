"""Today's interface includes the released one. `cargo xtask test --only compat` runs this."""

import os
import re
import shutil
from pathlib import Path

import programs
import sources
from interface import RELEASED, listing, missing

CHECKOUT = Path(__file__).resolve().parents[2]
PROGRAMS = Path(os.environ.get("MILLGRID_PROGRAMS", CHECKOUT / "target/ci"))


def released(prefix=""):
    return [line for line in RELEASED.read_text().splitlines() if line.startswith(prefix)]


def test_everything_that_was_released_still_exists():
    assert {line.split()[0] for line in released()} == {
        "config",
        "flag",
        "json",
        "metric",
        "proto",
        "python",
        "terraform",
    }
    gone = missing(released(), listing(CHECKOUT, PROGRAMS, released()))
    assert not gone, "released, and missing now:\n" + "\n".join(gone)


def test_a_removed_proto_field_is_reported(tmp_path):
    shutil.copytree(CHECKOUT / "proto/proto", tmp_path / "proto/proto")
    spec = tmp_path / "proto/proto/millgrid/v1/spec.proto"
    spec.write_text(re.sub(r"\w+ priority = \d+;", "", spec.read_text()))
    gone = missing(released("proto "), sources.protos(tmp_path))
    assert gone == released("proto millgrid.v1.JobSpec.priority ")
    assert len(gone) == 1


def test_a_removed_flag_is_reported(tmp_path):
    worker = tmp_path / "millgrid-worker"
    worker.write_text(f"""#!/bin/sh\n'{PROGRAMS / worker.name}' "$@" | grep -v -e '--gpus <'\n""")
    worker.chmod(0o755)
    assert missing(released("flag millgrid-worker"), programs.flags(worker)) == ["flag millgrid-worker --gpus VALUE"]


def test_required_parameters_may_become_fewer_but_not_more():
    before = ["python f requires: a b"]
    assert missing(before, ["python f requires: a"]) == []
    assert missing(before, ["python f requires: a b c"]) == before
    assert missing(before, []) == before
