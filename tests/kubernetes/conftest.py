import shutil
from contextlib import closing

import pytest
from control_plane import HOST, ControlPlane, run
from emulator import needs
from emulator.isolation import isolate


@pytest.fixture(scope="session", autouse=True)
def network():
    if not all(shutil.which(tool) for tool in ("helm", "kube-apiserver", "etcd", "ip")):
        pytest.skip("needs helm, kube-apiserver, etcd and iproute2")
    needs.NETWORK_NAMESPACES.require()
    isolate()
    # Without an address of its own, a bridge changes its address when pods come and go.
    run("ip", "link", "add", "name", "pods", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", f"{HOST}/16", "dev", "pods")


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    with closing(ControlPlane(tmp_path_factory.mktemp("plane"))) as plane:
        plane.start_api()
        yield plane
