"""A Graviton pool in an x86-64 grid. The emulator can't boot its machines."""

from __future__ import annotations

import base64
import hashlib

import pytest
from emulator import REGION
from emulator.shell import run
from releases import record_install, tarball

pytestmark = pytest.mark.soak
UP = ["aws", "up", "lab", "--region", REGION, "--yes", "--no-test", "--pool=cpu=m7i.large:0..1"]


def test_a_graviton_pool_is_added_kept_exported_upgraded_and_deleted(account, laptop):
    def release_of_pool():
        (bucket,) = account.client("s3").list_buckets()["Buckets"]
        archive = account.client("s3").get_object(Bucket=bucket["Name"], Key="releases/pools/arm.tar.gz")["Body"]
        sha256, ec2 = hashlib.sha256(archive.read()).hexdigest(), account.client("ec2")
        names = [one["LaunchTemplateName"] for one in ec2.describe_launch_templates()["LaunchTemplates"]]
        (name,) = [name for name in names if name.startswith("lab-arm")]
        versions = ec2.describe_launch_template_versions(LaunchTemplateName=name)["LaunchTemplateVersions"]
        template = max(versions, key=lambda one: one["VersionNumber"])["LaunchTemplateData"]
        assert ec2.describe_images(ImageIds=[template["ImageId"]])["Images"][0]["Architecture"] == "arm64"
        assert sha256.encode() in base64.b64decode(template["UserData"])
        return sha256

    laptop.millgrid(*UP, "--size=small")
    assert "can't change" in laptop.millgrid(*UP, "--architecture=arm64", code=6)
    up = [*UP, "--pool=arm=m7g.large:0..1"]
    assert "can't find the Linux programs for arm64" in laptop.millgrid(*up, code=2)
    programs = ["--programs", tarball(account.home / "dist", "arm64")]
    record_install(account.programs.parent, account.home / "dist")
    assert "x86-64, with arm64 pools" in laptop.millgrid(*up)
    first = release_of_pool()
    assert "0 to create, 0 to change, 0 to delete" in laptop.millgrid(*up, *programs, "--plan")
    laptop.millgrid("aws", "export", "lab", "exported")
    assert first in run("ls", "exported/releases")

    tarball(account.home / "dist", "arm64", release="next")
    assert "pools run other programs" in laptop.millgrid(*up, *programs, code=6)
    laptop.millgrid("aws", "upgrade", "lab", "--yes", *programs, "--programs", account.programs)
    assert release_of_pool() != first
    laptop.millgrid("aws", "down", "lab", "--yes")
    laptop.assert_nothing_is_left()
