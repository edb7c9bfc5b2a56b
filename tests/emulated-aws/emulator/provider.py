"""Terraform's real AWS provider, set up to start quickly and not to wait."""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from . import OPERATOR, URL, Values, schema_cache
from .isolation import is_isolated

#: The provider's switch for replaying its own tests. It removes the fixed delays of its waiters, which add up to
#: minutes for each apply; every call is still made.
NO_DELAYS = {"VCR_MODE": "REPLAY_ONLY", "VCR_PATH": "unused"}
#: Leads the provider to `Cloud`. It puts the account's id before the host of S3 Control, which only a proxy resolves.
ON_LOOPBACK = {"AWS_ENDPOINT_URL": URL, "HTTP_PROXY": URL, **OPERATOR}


def program() -> Path | None:
    """The provider in the filesystem mirror that `MILLGRID_TERRAFORM_MIRROR` names."""
    mirror = os.environ.get("MILLGRID_TERRAFORM_MIRROR")
    return next(Path(mirror).glob("*/hashicorp/aws/*/*/terraform-provider-aws*"), None) if mirror else None


def install(home: Path) -> dict[str, str]:
    """Writes a mirror and a CLI configuration to `home`, and returns the environment for Terraform.

    Terraform hashes a provider at every command, and this one has over a gigabyte. The mirror therefore holds a
    script that runs it.
    """
    real = program()
    assert real and is_isolated()
    script = home / "mirror" / Path(*real.parts[-6:])
    script.parent.mkdir(parents=True)
    script.write_text(f"#!/bin/sh\nexec '{real}' \"$@\"\n")
    script.chmod(0o755)
    config = home / "terraformrc"
    config.write_text(f'provider_installation {{\n  filesystem_mirror {{\n    path = "{home}/mirror"\n  }}\n}}\n')
    # Terraform's processes are short, and end before they need their memory back.
    return {"TF_CLI_CONFIG_FILE": str(config), "CHECKPOINT_DISABLE": "1", "GOGC": "400", **NO_DELAYS}


@contextlib.contextmanager
def running(variables: dict[str, str]) -> Iterator[dict[str, str]]:
    """Starts one provider for many Terraform commands, and yields the environment that leads them to it."""
    real = program()
    assert real and is_isolated()
    environment = {**os.environ, **variables, "TF_LOG": "OFF", "TF_LOG_PROVIDER": "OFF", "TF_LOG_SDK": "OFF"}
    pipes: Values = {"stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with subprocess.Popen([real, "-debug"], env=environment, text=True, **pipes) as process:
        try:
            assert process.stdout
            found = next(filter(None, (re.search(r"(TF_REATTACH_PROVIDERS)='(.*)'", line) for line in process.stdout)))
            (details,) = (providers := json.loads(found[2])).values()
            with schema_cache.serving(details["Addr"]["String"]) as details["Addr"]["String"]:
                yield {**variables, found[1]: json.dumps(providers)}
        finally:
            process.kill()
