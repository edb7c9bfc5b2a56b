"""Checks on a real account what the grid assumes of AWS and no emulator can confirm.

It needs a grid as docs/deploy/aws.md deploys it, `millgrid` on the PATH with an admin's identity, AWS credentials that may use the
pool's group, and a pool that is empty and that nobody else uses meanwhile. It starts two machines, one after the other.
`--platform` adds the checks of smoke_platform.py, which start two more, and a GPU machine with `--gpu-pool`.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import re
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Callable
from typing import Any

import boto3
from botocore.exceptions import BotoCoreError, ClientError

# Seconds: between two looks, for a machine to come or go, and for which a group is watched for what must not happen.
LOOK, PATIENCE, WATCH = 2, 600, 60
# A machine that waits at its hook for so long is let go by the hook's timeout of 300 s, not by its own word.
HOOK = 240


class Wrong(Exception):
    """An assumption doesn't hold."""


FAILURES = (Wrong, BotoCoreError, ClientError, OSError, subprocess.TimeoutExpired)


def expect(holds: object, otherwise: str) -> None:
    if not holds:
        raise Wrong(otherwise)


def until(what: str, find: Callable[[], Any], seconds: int = PATIENCE) -> Any:
    deadline = time.monotonic() + seconds
    while not (found := find()):
        expect(time.monotonic() < deadline, f"not within {seconds} s: {what}")
        time.sleep(LOOK)
    return found


def millgrid(*words: str) -> Any:
    """What the command prints, as JSON."""
    ended = subprocess.run(["millgrid", "-o", "json", *words], capture_output=True, text=True, timeout=120, check=False)
    expect(ended.returncode == 0, f"`millgrid {' '.join(words)}`: {ended.stderr.strip() or ended.stdout.strip()}")
    return json.loads(ended.stdout or "null")


class Smoke:
    """The checks. Each builds on those before it, and its docstring is its line in the report."""

    def __init__(self, session: boto3.Session, grid: str, pool: str) -> None:
        self.scaling, self.ec2 = session.client("autoscaling"), session.client("ec2")
        self.grid, self.pool, self.name = grid, pool, f"{grid}-{pool}"
        self.instance = ""
        self.jobs: list[str] = []

    def checks(self) -> list[Callable[[], None]]:
        return [self.volumes, self.token, self.session, self.mounts, self.protection, self.hook, self.decrement, self.role]

    def check_pool(self) -> None:
        """Spends and changes nothing."""
        pool = millgrid("pool", "show", self.pool)
        groups = [group["name"] for group in pool["groups"]]
        expect(groups == [self.name], f"the pool must have the one group {self.name}, and has {groups}")
        expect(pool["min"] == 0 < pool["max"], "the pool needs --min 0, and --max 1 or more")
        expect(pool["idle_seconds"] >= 300, f"run `millgrid pool set {self.pool} --idle 5m`, or the grid ends the machine in mid-check")
        expect(self.is_empty(), f"{self.name} has machines; wait until it is empty, or name another pool")

    def volumes(self) -> None:
        """the tag of each coordinator's slot finds one volume, which its machine has attached"""
        for slot in ("c1", "c2", "c3"):
            tag = {"Name": "tag:millgrid:slot", "Values": [f"{self.grid}/{slot}"]}
            volumes = self.ec2.describe_volumes(Filters=[tag])["Volumes"]
            expect(len(volumes) == 1, f"{slot} has {len(volumes)} volumes")
            holders = [one["InstanceId"] for one in volumes[0]["Attachments"]]
            machines = [one["InstanceId"] for one in self.group(f"{self.grid}-{slot}")["Instances"]]
            expect(holders and holders == machines, f"the volume of {slot} is attached to {holders}, not to {machines}")

    def token(self) -> None:
        """a launch that is repeated with its token names the same instance, and starts no other"""
        refused = []
        for zone in self.group()["AvailabilityZones"]:
            token = uuid.uuid4().hex
            first, errors = self.launch(zone, token)
            if first:
                self.instance = first[0]
                again, _ = self.launch(zone, token)
                expect(again == first, f"first {first}, then {again}")
                until("the group counts one instance", lambda: self.state() and self.group()["DesiredCapacity"] == 1, WATCH)
                return
            refused += errors
        raise Wrong(f"no zone has a machine: {refused}")

    def session(self) -> None:
        """the session name of an instance's role is its id: the worker joins under it"""
        until(f"worker {self.instance} joins", lambda: self.instance in [one["name"] for one in millgrid("worker", "ls")])

    def mounts(self) -> None:
        """a task writes to its scratch space, and to each shared file system of the pool, mounted by NFS"""
        told = self.ec2.describe_instance_attribute(InstanceId=self.instance, Attribute="userData")["UserData"]["Value"]
        shared = re.findall(r'^\[\[efs\]\][^[]*?^mount *= "(.*)"', base64.b64decode(told).decode(), re.M)
        if not shared:
            print("note    this pool has no shared file system: EFS isn't checked")
        script = 'touch own; for at; do test "$(stat -f -c %T "$at")" = nfs; rm "$(mktemp -p "$at")"; done'
        self.run("sh", "-exc", script, "sh", *shared)

    def protection(self) -> None:
        """a launched instance is protected: lowering the group's capacity doesn't end it"""
        until("it is in service", lambda: self.state() == "InService")
        expect(all(one["ProtectedFromScaleIn"] for one in self.group()["Instances"]), "it isn't protected")
        self.scaling.set_desired_capacity(AutoScalingGroupName=self.name, DesiredCapacity=0)
        time.sleep(WATCH)
        expect(self.state() == "InService", "the group has ended it")
        self.scaling.set_desired_capacity(AutoScalingGroupName=self.name, DesiredCapacity=1)

    def hook(self) -> None:
        """an instance that is ended by name passes its hook by its own word, before the timeout"""
        hooks = self.scaling.describe_lifecycle_hooks(AutoScalingGroupName=self.name)["LifecycleHooks"]
        timeouts = [one["HeartbeatTimeout"] for one in hooks if one["LifecycleTransition"].endswith("TERMINATING")]
        expect(max(timeouts, default=0) > HOOK, f"the group has no hook that waits for more than {HOOK} s")
        self.terminate(self.instance, decrement=True)
        until("it passes the hook", lambda: self.state() in ("", "Terminating:Proceed", "Terminated"), HOOK)

    def decrement(self) -> None:
        """it isn't replaced, and ending it again gets an answer that the grid takes for done"""
        until("it leaves the group", lambda: not self.state())
        time.sleep(WATCH)
        expect(self.is_empty(), "the group has, or wants, another instance")
        try:
            self.terminate(self.instance, decrement=True)
        except ClientError as error:
            expect(error.response["Error"]["Code"] == "ValidationError" and "not found" in str(error).lower(), str(error))

    def role(self) -> None:
        """the coordinators' own role launches a machine for a job"""
        self.run("true")

    def clean(self) -> None:
        """no job of these checks and no machine of the pool is left"""
        try:
            for job in self.jobs:
                millgrid("cancel", job)
        finally:
            until(f"{self.name} is empty; end its instances by hand", self.empty)

    def empty(self) -> bool:
        try:
            self.scaling.set_desired_capacity(AutoScalingGroupName=self.name, DesiredCapacity=0)
            for one in self.group()["Instances"]:
                if not one["LifecycleState"].startswith("Terminat"):
                    self.terminate(one["InstanceId"], decrement=False)
            return self.is_empty()
        except (BotoCoreError, ClientError) as error:
            print(f"note    trying again: {error}")
            return False

    def run(self, *command: str) -> None:
        options = ["--name", "aws-smoke", "--cpus", "0.1", "--constraint", f"pool={self.pool}"]
        job = str(millgrid("submit", *options, "--", *command)["id"])
        self.jobs.append(job)
        until(f"job {job} ends; see `millgrid pool show {self.pool}`", lambda: millgrid("show", job)["end_time"])
        self.jobs.remove(job)
        expect(millgrid("show", job)["state"] == "succeeded", f"job {job} didn't succeed; see `millgrid logs {job}`")

    def launch(self, zone: str, token: str) -> tuple[list[str], list[str]]:
        """The call of `millgrid-machine fleet start`: the instances, and the errors."""
        answer = self.scaling.launch_instances(
            AutoScalingGroupName=self.name,
            RequestedCapacity=1,
            ClientToken=token,
            AvailabilityZones=[zone],
            RetryStrategy="none",
        )
        instances = [one for some in answer.get("Instances", []) for one in some["InstanceIds"]]
        return instances, [f"{error.get('ErrorCode')} in {zone}" for error in answer.get("Errors", [])]

    def terminate(self, instance: str, *, decrement: bool) -> None:
        self.scaling.terminate_instance_in_auto_scaling_group(InstanceId=instance, ShouldDecrementDesiredCapacity=decrement)

    def group(self, name: str = "") -> Any:
        name = name or self.name
        found = self.scaling.describe_auto_scaling_groups(AutoScalingGroupNames=[name])["AutoScalingGroups"]
        expect(found, f"there is no Auto Scaling group {name}; check --name, --pool and --region")
        return found[0]

    def is_empty(self) -> bool:
        group = self.group()
        return not group["Instances"] and group["DesiredCapacity"] == 0

    def state(self) -> str:
        """Of the launched instance; empty while the group doesn't list it."""
        return next((one["LifecycleState"] for one in self.group()["Instances"] if one["InstanceId"] == self.instance), "")


def holds(check: Callable[[], None]) -> bool:
    try:
        check()
    except FAILURES as error:
        print(f"FAILED  {check.__doc__}\n        {error}", flush=True)
        return False
    print(f"ok      {check.__doc__}", flush=True)
    return True


def main(arguments: list[str]) -> int:
    """Exits with 0 if all holds, 1 if something doesn't, 2 if nothing was begun."""
    parser = argparse.ArgumentParser(prog="cargo xtask aws-smoke", description=__doc__)
    parser.add_argument("--name", default="lab", help="the grid's name in Terraform (lab)")
    parser.add_argument("--pool", default="cpu", help="the pool to use (cpu)")
    parser.add_argument("--region", default=os.environ.get("AWS_REGION"), help="AWS_REGION, or that of your profile")
    parser.add_argument("--yes", action="store_true", help="don't ask before machines are started")
    parser.add_argument("--platform", action="store_true", help="also check Amazon Linux, Session Manager, quotas and logs")
    parser.add_argument("--gpu-pool", metavar="POOL", help="with --platform: a pool of GPU instances")
    parser.add_argument("--tunnel-profile", metavar="PROFILE", help="with --platform: an AWS profile with only the policy NAME-tunnel")
    parser.add_argument("--ecr-image", metavar="IMAGE", help="with --platform: an image in one of the pool's `ecr_repositories`")
    parser.add_argument("--secret", metavar="ssm:/PATH", help="with --platform: a secret that you and the pool may use")
    options = parser.parse_args(arguments)
    options.platform |= any((options.gpu_pool, options.tunnel_profile, options.ecr_image, options.secret))
    try:
        session = boto3.Session(region_name=options.region)
        smoke = Smoke(session, options.name, options.pool)
        smoke.check_pool()
        print(f"This starts two machines of {smoke.name}, at your cost, for about a quarter of an hour in all.")
        if options.platform:
            print("The platform's checks start two more machines, and one of --gpu-pool, and take as long again.")
        print(f"At the end EVERY machine of {smoke.name} is terminated: nobody else may use the pool meanwhile.")
        expect(options.yes or sys.stdin.isatty(), "there is no terminal to ask on; say --yes")
        expect(options.yes or input("Go on? [y/N] ").strip().lower() in ("y", "yes"), "nothing was started")
        # The question may have stood for long.
        smoke.check_pool()
    except (*FAILURES, EOFError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    passed = False
    try:
        passed = all(holds(check) for check in smoke.checks())
        if passed and options.platform:
            from smoke_platform import Platform

            passed = all([holds(check) for check in Platform(sys.modules[__name__], smoke, session, options).checks()])
    except KeyboardInterrupt:
        print("interrupted; cleaning up")
    finally:
        cleaned = holds(smoke.clean)
    return 0 if passed and cleaned else 1


if __name__ == "__main__":
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
