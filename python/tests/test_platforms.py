"""The environment of a client on macOS."""

from __future__ import annotations

import platform
from pathlib import Path

import millgrid
import pytest


def test_workers_get_what_only_linux_needs_and_not_what_only_macos_has(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cuda = 'cuda-part==1.0; platform_system == "Linux"'
    others = ['tblib; os_name == "posix"', 'optional-part; sys_platform == "linux" and extra == "all"']
    for name, needs in [("tensors", [cuda, *others]), ("pyobjc_core", [])]:
        (info := tmp_path / f"{name}-1.0.dist-info").mkdir()
        lines = ["Metadata-Version: 2.1", f"Name: {name}", "Version: 1.0", *(f"Requires-Dist: {one}" for one in needs)]
        (info / "METADATA").write_text("\n".join(lines))
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(platform, "system", lambda: "Darwin")
    env = millgrid.Env.current()
    assert "tensors==1.0" in env.pinned and "pyobjc_core==1.0" not in env.pinned
    assert set(env.requirements) & {cuda, *others} == {cuda}
    assert cuda not in millgrid.Env.current(exclude=["cuda_part"]).requirements
