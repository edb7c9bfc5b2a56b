"""NVIDIA's cards and driver, as files: device nodes that lead nowhere, and stand-ins for `nvidia-smi` and CUDA."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from pathlib import Path

from moto.ec2.models.instance_types import INSTANCE_TYPES

from . import HERE
from .shell import run

LIBRARY = "libcuda.so.535.0"


def of_type(instance_type: str) -> list[str]:
    """The name of each card of an instance type."""
    kinds = INSTANCE_TYPES[instance_type].get("GpuInfo", {}).get("Gpus", [])
    nvidia = [kind for kind in kinds if kind["Manufacturer"] == "NVIDIA"]
    return [f"NVIDIA {kind['Name']}" for kind in nvidia for _ in range(kind["Count"])]


def install(folder: Path, names: Sequence[str]) -> None:
    """Adds cards to the folder of a machine that `boot.sh` is about to boot."""
    null = os.stat("/dev/null")
    for node in ["nvidiactl", "nvidia-uvm", *(f"nvidia{minor}" for minor in range(len(names)))]:
        os.mknod(folder / "dev" / node, null.st_mode, null.st_rdev)
        (folder / "dev" / node).chmod(0o666)

    cards = []
    for minor, name in enumerate(names):
        bus = f"00:{0x10 + minor:02x}.0"
        uuid = f"GPU-00000000-0000-0000-0000-{minor:012}"
        identity = {"index": minor, "uuid": uuid, "pci.bus_id": f"00000000:{bus.upper()}", "name": name}
        cards.append(identity | {"utilization.gpu": 0, "memory.used": 0})

        facts = {"Model": name, "GPU UUID": uuid, "Bus Location": f"0000:{bus}", "Device Minor": minor}
        information = folder / f"driver/nvidia/gpus/0000:{bus}/information"
        information.parent.mkdir(parents=True)
        information.write_text("".join(f"{key}: \t {value}\n" for key, value in facts.items()))

    libraries = folder / "written/usr/lib"
    libraries.mkdir(parents=True)
    (libraries / "gpus.json").write_text(json.dumps(cards))
    run("cc", "-shared", "-fPIC", "-o", libraries / LIBRARY, HERE / "stand_ins/libcuda.c")
    (libraries / "libcuda.so.1").symlink_to(LIBRARY)
    run("install", "-D", HERE / "stand_ins/nvidia-smi.py", folder / "written/usr/bin/nvidia-smi")
