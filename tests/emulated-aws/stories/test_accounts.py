"""`up --size small` where AWS refuses a way to launch: it ends with a job that ran, or stops before anything bills.

Each story has one pool and boots two or three machines. None takes its grid down, which other stories cover.
"""

from __future__ import annotations

import pytest
from emulator import REGION

pytestmark = pytest.mark.soak
GROUP = "lab-cpu"
UP = f"aws up lab --region {REGION} --size small --pool cpu=m7i.large,m6i.large:0..1:spot --yes --test".split()
FALLBACK = "falls back to setting the group's desired capacity"


def up(account, laptop, command=UP):
    """Returns what `up` printed, and the worker that ran its test job."""
    printed = laptop.millgrid(*command)
    assert "has run its test job" in printed
    assert not account.permissions.denied, account.permissions.denied
    (worker,) = account.groups.of(GROUP)
    return printed, worker


def is_plain(account):
    return "MixedInstancesPolicy" not in account.groups[GROUP].settings


def test_fleet_denied_by_policy(account, laptop):
    account.restrictions.denies_fleet = True
    printed, worker = up(account, laptop)
    assert "a service control policy denies ec2:CreateFleet" in printed and printed.count("Running a test job") == 1
    assert is_plain(account) and not worker.is_spot
    assert FALLBACK in laptop.millgrid("pool", "show", "cpu")


def test_max_fleet_count_exceeded(account, laptop):
    # Only the first test job can tell, so this also switches a grid that runs.
    account.restrictions.exceeds_fleet_count = True
    printed, worker = up(account, laptop)
    assert "maximum Fleet Requests" in printed and printed.count("Running a test job") == 2
    assert is_plain(account) and not worker.is_spot


def test_spot_denied(account, laptop):
    account.restrictions.denies_spot = True
    printed, worker = up(account, laptop)
    assert "a service control policy denies Spot" in printed
    assert not is_plain(account) and not worker.is_spot


def test_spot_quota_of_zero(account, laptop):
    account.quotas.set_defaults()
    account.quotas.values["L-34B43A08"] = 0
    printed, worker = up(account, laptop)
    assert "(L-34B43A08) is 0 vCPUs" in printed and "three times as much" in printed
    assert not is_plain(account) and not worker.is_spot


def test_on_demand_quota_of_one(account, laptop):
    account.quotas.set_vcpus(1)
    assert "(L-1216C47A) is 1 vCPUs, but the grid needs 2" in laptop.millgrid(*UP, code=6)
    assert not laptop.left()


def test_launch_instances_lacks_run_instances(account, laptop):
    account.restrictions.fleet_needs_run_instances = True
    _, worker = up(account, laptop, [word.replace("0..1:spot", "0..2:spot:gangs") for word in UP])
    assert not is_plain(account) and worker.is_spot
    shown = laptop.millgrid("pool", "show", "cpu")
    assert FALLBACK in shown and "ec2:RunInstances" in shown

    laptop.millgrid("submit", "--wait", "--nodes", "2", "--total-time", "10m", "--", "true")
    assert [node.zone for node in account.groups.of(GROUP)] == [worker.zone] * 2
