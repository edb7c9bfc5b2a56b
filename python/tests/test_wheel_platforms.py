"""The wheel of the programs takes its tag from their headers, not from the machine that packs it."""

from pathlib import Path

import pytest
from test_wheels import PACKAGE, PROGRAMS, contents, pip_wheel

ARM_ELF = b"\x7fELF\x02\x01".ljust(18, b"\0") + b"\xb7\0\0GLIBC_2.17\0GLIBC_2.28\0"
PLATFORMS = {
    "manylinux_2_28_aarch64": (ARM_ELF, PROGRAMS),
    "macosx_11_0_arm64": (b"\xcf\xfa\xed\xfe\x0c\0\0\x01", {"millgrid"}),
    "macosx_11_0_x86_64": (b"\xcf\xfa\xed\xfe\x07\0\0\x01", {"millgrid"}),
}


@pytest.mark.soak
@pytest.mark.parametrize("tag", PLATFORMS)
def test_a_wheel_for_another_platform_has_its_tag_and_its_programs(tag: str, tmp_path: Path) -> None:
    header, names = PLATFORMS[tag]
    for name in names:
        (tmp_path / name).write_bytes(header)
    wheel = pip_wheel(tmp_path / "dist", PACKAGE / "programs", MILLGRID_BINARIES=str(tmp_path))
    assert wheel.name.endswith(f"-py3-none-{tag}.whl")
    assert {Path(name).name for name in contents(wheel) if ".data/scripts/" in name} == names
