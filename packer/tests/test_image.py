"""`docs/deploy/aws.md` is followed: packer bakes the image against moto, and a grid boots from that image on an emulated AWS."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import boto3
import machine
import pytest
from moto.server import ThreadedMotoServer

REPOSITORY = Path(__file__).parents[2]
sys.path.append(str(REPOSITORY / "tests/emulated-aws/day"))
from terminal import Terminal  # noqa: E402

PACKER = os.environ.get("MILLGRID_PACKER") or shutil.which("packer") or ""
# The root that `builder.sh` made, and the folder of the built programs.
BUILDER, PROGRAMS = os.environ.get("MILLGRID_BUILDER"), os.environ.get("MILLGRID_PROGRAMS")
# The exit code of the emulator on a machine that can't run it.
UNFIT = 77

# What leads to the stand-ins. Without `ssh_host` packer would look for a public address that EC2 made up.
OFFLINE = """
  access_key                 = "test"
  secret_key                 = "test"
  custom_endpoint_ec2        = "{ec2}"
  skip_metadata_api_check    = true
  skip_region_validation     = true
  skip_credential_validation = true
  ssh_host                   = "127.0.0.1"
  ssh_port                   = {port}
  ssh_keypair_name           = "visit"
  ssh_private_key_file       = "{key}"
"""
# The step `release` tests `package` itself. Debian's packer has its plugins built in, and no `init`.
STAND_INS = f"""
cargo() {{
  [ "$*" = 'xtask package' ]
  local release=dist/$('{PROGRAMS}/millgrid' --version | cut -d' ' -f1,2 | tr ' ' -)-amd64
  mkdir -p "$release" && ln -s '{PROGRAMS}' "$release/bin"
}}
packer() {{ [ "$1" = init ] || '{PACKER}' "$@"; }}
"""

pytestmark = pytest.mark.skipif(not PACKER, reason="packer is not installed")


def clone(home: Path) -> Terminal:
    """A terminal in a folder with the template, without the list of plugins, which can't be had offline."""
    shutil.copytree(REPOSITORY / "packer", home / "packer", ignore=shutil.ignore_patterns("plugins.pkr.hcl", "tests"))
    variables = {"PATH": os.environ["PATH"], "HOME": str(home), "AWS_REGION": "eu-central-1", "CHECKPOINT_DISABLE": "1"}
    return Terminal(home, variables, STAND_INS)


def test_the_template_is_formatted_and_valid(tmp_path: Path) -> None:
    terminal = clone(tmp_path)
    terminal.run("packer fmt -check packer && touch millgrid{,-coordinator,-worker,-machine}")
    for more in ["", "-var architecture=arm64 -var cloudwatch_agent=false"]:
        terminal.run(f"packer validate -var region=$AWS_REGION -var programs=. {more} packer")


@pytest.fixture(scope="module")
def ec2() -> Iterator[str]:
    """The URL of a stand-in for EC2, which knows Amazon's images by their names."""
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    server.start()
    yield f"http://127.0.0.1:{server.get_host_and_port()[1]}"
    server.stop()


@pytest.fixture(scope="module")
def baked(ec2: str, tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Terminal, str]:
    """The root that has become the image, the terminal in which it was made, and what packer said."""
    if not BUILDER or not PROGRAMS:
        pytest.skip("an image is baked by root, on a system with apt")
    home = tmp_path_factory.mktemp("image")
    terminal, root, template = clone(home), home / "root", home / "packer/millgrid.pkr.hcl"
    text, user = template.read_text(), '  ssh_username  = "ec2-user"\n'
    assert user in text
    with machine.running(Path(BUILDER), root) as port:
        template.write_text(text.replace(user, user + OFFLINE.format(ec2=ec2, port=port, key=root / machine.KEY)))
        return root, terminal, terminal.follow("packer build")


def test_an_image_is_baked_and_proven(ec2: str, baked: tuple[Path, Terminal, str]) -> None:
    root, terminal, said = baked
    assert "FAIL" not in said and said.count("ok  ") >= 20, said
    access = {"aws_access_key_id": "test", "aws_secret_access_key": "test", "region_name": "eu-central-1"}
    found = boto3.client("ec2", endpoint_url=ec2, **access).describe_images(ImageIds=[terminal.variables["image"]])
    assert found["Images"][0]["Name"].startswith("millgrid-amd64-")
    for made in ["usr/local/bin/millgrid-worker", "etc/systemd/journald.conf.d/millgrid.conf", "usr/sbin/nft"]:
        assert (root / made).exists() and not Path(str(BUILDER), made).exists()


def test_the_guide_leads_from_that_image_to_a_job_and_to_an_empty_account(
    baked: tuple[Path, Terminal, str], tmp_path: Path
) -> None:
    command = [sys.executable, REPOSITORY / "tests/emulated-aws/day", "--guide", baked[0], "--logs", tmp_path / "logs"]
    command += ["--programs", baked[1].variables["programs"], "--bindings", os.environ["MILLGRID_AWS_BINDINGS"]]
    environment = {**os.environ, "PYTHONPATH": str(REPOSITORY / "tests/emulated-aws/offline")}
    ended = subprocess.run(command, env=environment, stderr=subprocess.PIPE, text=True, check=False)
    if ended.returncode == UNFIT:
        pytest.skip(ended.stderr.strip())
    logs = [f"{log.name}:\n{log.read_text()[-3000:]}" for log in tmp_path.glob("logs/*")]
    assert ended.returncode == 0, "\n".join([*logs, ended.stderr])
