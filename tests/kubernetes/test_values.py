"""What the chart makes of its values, without a cluster."""

import json

import pytest
import yaml
from control_plane import CHART, run


@pytest.mark.parametrize(
    ("setting", "complaint"),
    [
        ("s3.bucket=,s3.prefix=grid", "s3.bucket is missing"),
        ("s3.bucket=s3://lab/grid", "only the bucket's name"),
        ("pools.cpu.memory=8GB", "invalid pools.cpu.memory"),
        ("pools.cpu.cpu=2", "'cpu' not allowed"),
        ("pools.cpu.min=11", "pools.cpu.min is 11, but its max is 10"),
        ("pools.Big_GPU.gpus=1", "invalid name of pools.Big_GPU"),
        ("pools.cpu.config.cpus=3", "pools.cpu.config.cpus is set by the chart"),
        ("coordinator.config.data_dir=/tmp", "coordinator.config.data_dir is set by the chart"),
        ("image.repository=registry:5000/millgrid:1", "image.tag"),
        ("accounting.url=postgres://ann:secret@db/grid", "accounting.passwordSecret"),
    ],
)
def test_a_wrong_value_is_named(setting, complaint):
    done = run("helm", "template", "lab", CHART, "--set=s3.bucket=lab", f"--set={setting}", check=False)
    assert done.returncode != 0 and complaint in done.stderr, done.stderr


def test_pools_override_the_defaults_and_numbers_stay_integers():
    values = {
        "s3": {"bucket": "lab"},
        "coordinator": {"config": {"snapshot_commands": 2000000, "oidc_provider": [{"alias": "ci"}]}},
        "worker": {"min": 2, "multiNode": True},
        "pools": {"cpu": None, "big": {"min": 0, "multiNode": False, "memory": "2000Gi"}},
    }
    objects = yaml.safe_load_all(run("helm", "template", "lab", CHART, "--values=-", input=json.dumps(values)).stdout)
    files = {name: text for one in objects if one for name, text in one.get("data", {}).items()}
    assert sorted(files) == ["admin.json", "big.json", "coordinator.toml"]
    lines = set(files["coordinator.toml"].splitlines())
    assert {"snapshot_commands = 2000000", 'oidc_provider = [{"alias" = "ci"}]'} <= lines
    for expected in ('"min": 0', '"multi_node": "off"', '"memory_mib": 2048000,'):
        assert expected in files["big.json"]


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        ("pools.cpu.gpus=2", ["2"]),
        ("pools.cpu.gpus=0", []),
        ("pools.cpu.gpus=2,image.tag=0.4.0", []),
        ("pools.cpu.gpus=2,pools.cpu.image=own:1", []),
        ("pools.cpu.gpus=2,pools.cpu.config.expected_gpus=0", ["0"]),
    ],
)
def test_a_worker_expects_its_gpus_unless_it_may_not_know_the_key(setting, expected):
    objects = yaml.safe_load_all(run("helm", "template", "lab", CHART, f"--set=s3.bucket=lab,{setting}").stdout)
    (pod,) = [one["template"] for one in objects if one and one["kind"] == "PodTemplate"]
    variables = pod["spec"]["containers"][0]["env"]
    assert [one["value"] for one in variables if one["name"] == "MILLGRID_WORKER_EXPECTED_GPUS"] == expected


def test_the_chart_has_the_version_of_the_programs():
    version = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
    assert f'version = "{version}"' in (CHART.parents[1] / "Cargo.toml").read_text().splitlines()
