"""The time limit of each of these tests."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.soak
def test_a_test_that_hangs_ends_the_run(tmp_path: Path, pytestconfig: pytest.Config) -> None:
    assert float(pytestconfig.getini("faulthandler_timeout")) > 0
    test = tmp_path / "test_stuck.py"
    test.write_text("import threading\ndef test_stuck(): threading.Event().wait()\n")
    options = ["-c", str(pytestconfig.inipath), "-o", "faulthandler_timeout=1", "--disable-plugin-autoload"]
    folders = [f"--rootdir={tmp_path}", f"--confcutdir={tmp_path}"]
    ended = subprocess.run([sys.executable, "-m", "pytest", *options, *folders, test], capture_output=True, text=True, timeout=120)
    assert ended.returncode == 1 and "Timeout (" in ended.stderr, ended
