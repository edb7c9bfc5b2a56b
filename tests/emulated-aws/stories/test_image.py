"""`docs/deploy/aws-terraform.md` is followed: Packer bakes the image, and Terraform deploys a grid from it."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import guide
import image_builder
import pytest
from emulator import REGION, REPOSITORY
from terminal import Terminal

PACKER = os.environ.get("MILLGRID_PACKER") or shutil.which("packer") or ""

# Leads to the machine that stands for the instance. Packer would otherwise look for the address that EC2 made up.
SSH = """
  ssh_host             = "127.0.0.1"
  ssh_port             = {port}
  ssh_keypair_name     = "visit"
  ssh_private_key_file = "{key}"
"""
# The step `release` tests `package` itself. Debian's packer has its plugins built in, and no `init`.
STAND_INS = f"""
cargo() {{
  [ "$*" = 'xtask package --target amd64' ]
  local release=dist/$(millgrid --version | cut -d' ' -f1,2 | tr ' ' -)-amd64
  mkdir -p "$release" && ln -s "$(dirname "$(command -v millgrid)")" "$release/bin"
}}
packer() {{ [ "$1" = init ] || '{PACKER}' "$@"; }}
"""

pytestmark = pytest.mark.skipif(not PACKER, reason="packer is not installed")


def clone(home: Path) -> Terminal:
    """A terminal in a directory with the sources, except for Packer's plugins, which can't be had offline."""
    ignored = shutil.ignore_patterns("plugins.pkr.hcl", ".terraform*", "*.tfstate*")
    for name in ["packer", "terraform"]:
        shutil.copytree(REPOSITORY / name, home / name, ignore=ignored)
    variables = {**os.environ, "HOME": str(home), "AWS_REGION": REGION, "CHECKPOINT_DISABLE": "1"}
    return Terminal(home, variables | {"AWS_POLL_DELAY_SECONDS": "1"}, guide.PAGE, STAND_INS)


def test_the_template_is_formatted_and_valid(tmp_path):
    terminal = clone(tmp_path)
    terminal.run("packer fmt -check packer && touch millgrid{,-coordinator,-worker,-machine}")
    for more in ["", "-var architecture=arm64 -var cloudwatch_agent=false -var gpu=true"]:
        terminal.run(f"packer validate -var region=$AWS_REGION -var programs=. {more} packer")


@pytest.mark.soak
def test_the_guide_leads_from_an_image_to_a_job_and_to_an_empty_account(account):
    account.share_provider()
    terminal, root, template = clone(account.home), account.home / "root", Path("packer/millgrid.pkr.hcl")
    text, user = template.read_text(), '  ssh_username  = "ec2-user"\n'
    assert user in text
    with image_builder.running(Path(os.environ["MILLGRID_BUILDER"]), root) as port:
        template.write_text(text.replace(user, user + SSH.format(port=port, key=root / image_builder.KEY)))
        said = terminal.follow("packer build")
    assert "FAIL" not in said and said.count("ok  ") >= 20, said
    (image,) = account.client("ec2").describe_images(ImageIds=[terminal.variables["image"]])["Images"]
    assert image["Name"].startswith("millgrid-amd64-")

    account.hardware.adopt(image["ImageId"], root)
    guide.follow(account, terminal)
