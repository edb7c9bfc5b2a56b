"""One sandboxed grid and one gateway for all tests, in a network that has only loopback."""

import os
import tempfile
from pathlib import Path

import images
import pytest
import sts
from checked import Api
from emulator import needs
from emulator.isolation import is_isolated, isolate
from harness import Gateway, container, dev_grid


@pytest.fixture(scope="session", autouse=True)
def network():
    needs.SANDBOX.require()
    try:
        isolate()
    except OSError as error:
        pytest.skip(f"it needs a network namespace (CAP_NET_ADMIN): {error}")


@pytest.fixture(scope="session")
def grid(network):
    """Two workers, whose tasks have no AWS credentials but their owner's."""
    assert is_isolated()
    # Tasks run as other users, and read what the tests write.
    os.umask(0o022)
    with tempfile.TemporaryDirectory(prefix="batch-") as root:
        os.chmod(root, 0o755)
        with (
            dev_grid(Path(root), "--sandbox", "--workers", 2, "--worker-cpus", 4) as grid,
            sts.serve(grid.env["AWS_ACCESS_KEY_ID"], grid.env["AWS_SECRET_ACCESS_KEY"]) as sts_url,
        ):
            grid.shared.mkdir()
            grid.shared.chmod(0o777)
            (grid.root / "images").mkdir()
            for coordinator in ("c1", "c2", "c3"):
                grid.configure(
                    coordinator,
                    data_write=["s3://dev/home/{owner}/"],
                    data_role="arn:aws:iam::123456789012:role/data",
                    aws_region=grid.env["AWS_REGION"],
                    aws_sts_endpoint=sts_url,
                )
            for worker in ("worker-1", "worker-2"):
                grid.configure(
                    worker,
                    memory="8G",
                    s3_share_credentials=False,
                    task_credentials="owner",
                    sandbox_readable=[str(grid.root / "images")],
                    image_registries=["http://127.0.0.1:*"],
                    mounts=[f"shared={grid.shared}:rw"],
                )
            yield grid


@pytest.fixture(scope="session")
def image(grid):
    images.add_shell(grid.root / "images/shell")
    return images.pack(grid.root / "images/shell")


@pytest.fixture(scope="session")
def gateway(grid):
    with Gateway(grid) as gateway:
        yield gateway


@pytest.fixture(scope="session")
def batch(gateway):
    return gateway.client("batch")


@pytest.fixture(scope="session")
def logs(gateway):
    return gateway.client("logs")


@pytest.fixture(scope="session")
def definition(batch, image):
    batch.register_job_definition(jobDefinitionName="shell", type="container", containerProperties=container(image))
    return "shell"


@pytest.fixture(scope="session")
def api(gateway, image, definition):
    return Api(gateway, image)
