"""The life of a grid, from `helm install` to `helm uninstall`, in the real image. The tests share one grid."""

import json
import os
import shutil
import tempfile
from contextlib import closing
from pathlib import Path

import boto3
import pytest
from control_plane import HOST, Namespace, run, until
from kubelet import Kubelet

pytestmark = pytest.mark.soak

S3 = f"http://{HOST}:9000"
COORDINATORS = [f"lab-coordinator-{number}" for number in range(3)]
VALUES = {
    "s3": {"bucket": "lab", "endpoint": S3, "credentialsSecret": "s3"},
    "coordinator": {"requireZones": True, "config": {"stop_pause": "3s", "replace_after": "10s"}},
    "worker": {
        "max": 2,
        "idleSeconds": 10,
        "stopGraceSeconds": 10,
        "multiNode": True,
        "price": 3.6,
        "volumes": [{"name": "secrets", "secret": {"secretName": "s3", "defaultMode": 0o400}}],
        "volumeMounts": [{"name": "secrets", "mountPath": "/etc/millgrid/secrets"}],
    },
}


class Grid:
    def __init__(self, space, kubelet):
        self.space, self.kubelet = space, kubelet

    def __call__(self, *arguments, check=True):
        """Runs `millgrid` in the admin pod."""
        (pod,) = self.space.pods("admin")
        return self.kubelet.exec(pod, "millgrid", "--timeout=5m", *arguments, check=check).stdout

    def json(self, *arguments):
        return json.loads(self("--output=json", *arguments))

    def install(self, **values):
        self.space.install("lab", VALUES | values)
        self.settle()

    def settle(self, parts=("statefulset/lab-coordinator", "deployment/lab-admin")):
        for part in parts:
            self.space.run("kubectl", "rollout", "status", "--timeout=8m", part)

    def voters(self):
        status = json.loads(self("--output=json", "cluster", "status", check=False) or "{}")
        return {member["id"] for member in status.get("members", []) if member["state"] == "voter"}

    def secret(self, name):
        return self.space.call("GET", f"secrets/lab-{name}")["data"]

    def addresses(self):
        return {pod["status"]["podIP"] for pod in self.space.pods("coordinator")}

    def start_long_job(self):
        """Returns a job whose first attempt is running, and whose second would succeed at once."""
        job = self(
            "submit", "--output=id", "--", "sh", "-c", 'echo up; [ "$MILLGRID_ATTEMPT" != 1 ] || sleep 3000'
        ).strip()
        until("the job runs", lambda: "up" in self("logs", job, check=False), pause=3)
        return job

    def uninstall(self):
        self.space.run("helm", "uninstall", "lab")
        until("no pod is left", lambda: not self.space.call("GET", "pods")["items"])


@pytest.fixture(scope="module")
def cluster(plane):
    if not (shutil.which("podman") and "MILLGRID_IMAGE" in os.environ):
        pytest.skip("needs podman and the image")
    os.umask(0o022)
    plane.start_controllers()
    plane.spawn("moto_server", "--host", HOST, "--port=9000")
    space = Namespace(plane, "grid").create("baseline")
    keys = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}
    space.call("POST", "secrets", {"metadata": {"name": "s3"}, "stringData": keys})
    until("S3 listens", lambda: "Running on" in (plane.root / "moto_server.log").read_text())
    boto3.Session("test", "test", region_name="us-east-1").client("s3", endpoint_url=S3).create_bucket(Bucket="lab")
    # podman refuses paths as long as pytest's.
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as root,
        closing(Kubelet(plane, Path(root), os.environ["MILLGRID_IMAGE"])) as kubelet,
    ):
        kubelet.start()
        yield Grid(space, kubelet)


@pytest.fixture(scope="module")
def grid(cluster):
    cluster.install()
    return cluster


def test_the_chart_runs_a_job_without_any_values(cluster):
    cluster.space.install("lab", {})
    cluster.settle()
    cluster.kubelet.exec(
        *cluster.space.pods("admin"), "tar", "-cC", "/run/millgrid", "ca.pem", "admin.pem", "admin.key"
    )
    cluster("submit", "--wait", "--", "true")
    cluster.start_long_job()
    cluster.uninstall()
    cluster.space.run("kubectl", "delete", "pvc", "--all")


def test_coordinators_are_in_three_zones_and_only_one_may_be_evicted(grid):
    assert len(grid.voters()) == 3
    assert sorted(pod["spec"]["nodeName"] for pod in grid.space.pods("coordinator")) == ["a", "b", "c"]
    budget = "/apis/policy/v1/namespaces/grid/poddisruptionbudgets/lab-coordinator"
    until("one may go", lambda: grid.space.plane.call("GET", budget)["status"]["disruptionsAllowed"] == 1)


def test_a_pool_grows_for_jobs_and_returns_to_zero(grid):
    assert int(grid("run", "--", "id", "-u")) > 0
    copy = ["--in", "/run/millgrid/ca.pem", "--out", "copy", "--", "cp", "ca.pem", "copy"]
    job = grid("submit", "--output=id", *copy).strip()
    grid("wait", job)
    assert grid.json("show", job)["cost"] > 0
    grid("run", "--nodes=2", "--", "true")
    until("the pool is empty", lambda: not grid.space.pods("worker"))


def test_a_task_gets_a_mounted_secret_only_by_asking_for_it(grid):
    check = '[ "$KEY" = test ] && [ ! -r /etc/millgrid/secrets/AWS_ACCESS_KEY_ID ] && echo private'
    assert grid("run", "--secret=KEY=file:AWS_ACCESS_KEY_ID", "--", "sh", "-c", check) == "private\n"


def test_the_task_of_a_deleted_pod_runs_again(grid):
    job = grid.start_long_job()
    grid.space.call("DELETE", "pods?labelSelector=app.kubernetes.io/component=worker")
    grid("wait", job)


def test_pools_come_and_go_without_a_restart_and_report_their_trouble(grid):
    addresses = grid.addresses()
    pools = {
        "plain": {"runAsRoot": False, "labels": {"kind": "plain"}},
        "gpu": {"min": 1, "gpus": 1},
        "wrong": {"min": 1, "config": {"no_such_key": 1}},
    }
    grid.install(pools=pools)
    for pool, trouble in [("gpu", "Insufficient nvidia.com/gpu"), ("wrong", "exit code 2")]:
        until(trouble, lambda p=pool, t=trouble: t in grid("--output=json", "pool", "show", p, check=False), pause=3)
    assert grid("run", "--constraint=kind=plain", "--", "id", "-u") == "10001\n"
    grid.install(pools={})
    until("only `cpu` is left", lambda: grid("--output=id", "pool", "ls") == "cpu\n", pause=5)
    assert grid.addresses() == addresses


def test_a_revoked_token_is_replaced(grid):
    until("the pool is empty", lambda: not grid.space.pods("worker"))
    old = grid.secret("worker-tokens")["cpu"]
    for token in grid("--output=id", "token", "ls").split():
        grid("token", "revoke", token)
    until("there is a new token", lambda: grid.secret("worker-tokens")["cpu"] != old)
    assert grid("run", "--", "echo", "hello") == "hello\n"


def test_a_task_runs_through_an_upgrade_that_replaces_every_coordinator(grid, tmp_path):
    job, voters, addresses, ca = grid.start_long_job(), grid.voters(), grid.addresses(), grid.secret("root-ca")
    grid.space.call("POST", "secrets", {"metadata": {"name": "db"}, "stringData": {"password": "test"}})
    # The database is down, which must delay nothing.
    accounting = {"url": f"postgres://lab@{HOST}/grid", "passwordSecret": "db"}
    hosts = [f"10.200.1.{len(grid.kubelet.pods) + number}" for number in range(1, 20)]
    grid.install(accounting=accounting, service={"hosts": hosts})
    assert grid.addresses().isdisjoint(addresses)
    assert (grid.voters(), grid.secret("root-ca")) == (voters, ca)
    # From outside, at an address that the upgrade has added to the certificates.
    files = {"ca": "ca.pem", "cert": "admin.pem", "key": "admin.key"}
    for name in files.values():
        (tmp_path / name).write_text(
            grid.kubelet.exec(*grid.space.pods("admin"), "cat", f"/run/millgrid/{name}").stdout
        )
    flags = [f"--endpoint=https://{grid.addresses().pop()}:7070", *(f"--{flag}={name}" for flag, name in files.items())]
    program, home = Path(os.environ["MILLGRID_PROGRAMS"], "millgrid"), {"HOME": str(tmp_path)}
    shown = run(program, *flags, "--output=json", "show", job, cwd=tmp_path, env=home)
    assert json.loads(shown.stdout)["state"] == "running"
    grid("cancel", job)


def test_a_coordinator_that_lost_its_volume_rejoins(grid):
    voters = grid.voters()
    grid.space.run("kubectl", "delete", "pvc/millgrid-lab-coordinator-1", "pod/lab-coordinator-1")
    until("a new disk has the old one's vote", lambda: len(grid.voters() ^ voters) == 2, pause=3)
    grid.settle()


def test_uninstall_leaves_no_pod_and_a_reinstall_finds_the_jobs(grid):
    job, voters = grid.start_long_job(), grid.voters()
    grid.uninstall()
    grid.install()
    assert grid.voters() == voters
    grid("wait", job)


def test_a_backup_is_restored_after_the_loss_of_all_volumes_and_secrets(grid):
    job = grid("submit", "--output=id", "--hold", "--name=kept", "--", "true").strip()
    grid("cluster", "backup", "now")
    grid.uninstall()
    grid.space.run("kubectl", "delete", "pvc,secret", "--selector=app.kubernetes.io/instance=lab")
    grid.space.install("lab", VALUES | {"coordinator": {"maintenance": True}})
    grid.settle(["statefulset/lab-coordinator"])
    first = grid.space.call("GET", "pods/lab-coordinator-0")
    until("the container runs", lambda: grid.kubelet.exec(first, "true", check=False).returncode == 0)
    config = "--config=/etc/millgrid/config/coordinator.toml"
    grid.kubelet.exec(first, "millgrid-coordinator", "restore", "--from=latest", config)
    grid.space.install("lab", VALUES)
    grid.space.run("kubectl", "delete", "pod", "--ignore-not-found", *COORDINATORS)
    grid.settle()
    until("all three vote", lambda: len(grid.voters()) == 3, pause=3)
    assert grid.json("show", job)["name"] == "kept"
    assert grid("run", "--", "echo", "hello") == "hello\n"
