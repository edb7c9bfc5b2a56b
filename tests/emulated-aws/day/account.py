"""An emulated account, and the grid that terraform describes in it."""

from __future__ import annotations

import argparse
import os
import shutil
from datetime import datetime
from pathlib import Path

import boto3
import resources
from balancer import Balancer
from endpoints import Endpoints
from groups import Groups
from hardware import Hardware
from plan import Plan, Resource, prepare
from provider import ACCOUNT, REGION
from shell import repeat, run

IMAGE = "ami-0123456789abcdef0"
SLOTS = ["c1", "c2", "c3"]
SECRETS = {"cert": ".pem", "key": ".key", "issuer-cert": "-issuer.pem", "issuer-key": "-issuer.key"}


class Account:
    """It is empty at first. The working directory becomes `home`, which has a copy of `terraform/`."""

    def __init__(self, options: argparse.Namespace, home: Path, cgroup: Path) -> None:
        shutil.rmtree(options.logs, ignore_errors=True)
        options.logs.mkdir(parents=True)
        os.chdir(home)
        self._home, self._programs = home, options.programs
        os.environ.update(AWS_CA_BUNDLE=f"{home}/aws-ca.pem", SSL_CERT_FILE=f"{home}/aws-ca.pem")
        os.environ.update(AWS_ACCESS_KEY_ID="operator", AWS_SECRET_ACCESS_KEY="none", AWS_DEFAULT_REGION=REGION)
        run("ip", "link", "set", "lo", "up")
        self._hardware = Hardware(home, cgroup, options.logs, options.guide)
        self.bucket = f"lab-millgrid-{ACCOUNT}-{REGION}"
        self.groups = Groups(self._hardware)
        self.endpoints = Endpoints(self.groups, self._hardware.gateway, self.bucket, home)
        self._hardware.resolve(self.endpoints.names)
        self._provider = prepare(home, options.bindings, self._delete)
        self.s3, self.ec2, self.auto_scaling = (boto3.client(name) for name in ["s3", "ec2", "autoscaling"])

    def deploy(self) -> None:
        """Takes the guide's steps in short; `millgrid` then speaks to the grid through its load balancer."""
        os.environ["PATH"] = f"{self._programs}:{os.environ['PATH']}"
        run("millgrid", "cluster", "init-ca", "--out", "ca")
        certify()
        inputs = [f"region={REGION}", f"image={IMAGE}", "authority_file=../ca/ca.pem"]
        run("terraform", "-chdir=terraform", "init")
        run("terraform", "-chdir=terraform", "apply", "-auto-approve", *(f"-var={one}" for one in inputs))
        self.create()

    def create(self) -> Plan:
        """Creates what terraform has applied. The groups begin to launch."""
        plan, hardware = Plan(self._home), self._hardware
        resources.create(plan)
        self.groups.create(plan)
        for point in plan.all("efs_access_point"):
            # An access point makes one user of all callers.
            run("install", "--directory", "--mode=777", hardware.efs / point["file_system_id"] / point["id"])
        interfaces = {slot: plan.one("network_interface", tags={"Name": f"lab-{slot}"}) for slot in SLOTS}
        slots = {f"{slot}.lab.internal": self.groups.slot_address(one) for slot, one in interfaces.items()}
        front = hardware.add_address(plan.one("subnet", id=plan.one("lb")["subnets"][0])["cidr_block"])
        addresses = {"grid.lab.internal": front, **slots}
        hardware.resolve({record["name"]: addresses[record["name"]] for record in plan.all("route53_record")})
        hardware.bake(self._programs, self._home / "aws-ca.pem")
        self.balancer = Balancer(front, plan.one("lb_target_group"), list(slots.values()))
        repeat(self.groups.tend, 0.5)
        return plan

    def boot_seconds(self, worker: Resource) -> float:
        """From the launch of a worker's machine to its session, too long by up to a second."""
        joined = datetime.fromisoformat(worker["join_time"][:19] + "+00:00").timestamp() + 1
        return joined - self.groups.instances[worker["name"]].began

    def shared_files(self) -> set[str]:
        """The names of the files on EFS."""
        return {file.name for file in self._hardware.efs.glob("*/*/*")}

    def _delete(self, kind: str, resource: Resource) -> None:
        if kind == "aws_autoscaling_group":
            self.groups.delete(resource["name"])


def certify() -> None:
    """Issues the certificates of the coordinators and of the operator."""
    issue, ssm = ["millgrid", "cluster", "issue-cert", "--ca", "ca", "--out", "certs"], boto3.client("ssm")
    run(*issue, "--role", "client", "--name", "ada")
    for slot in SLOTS:
        run(*issue, "--role", "renewer", "--name", slot, "--hosts", f"{slot}.lab.internal,grid.lab.internal")
        run(*issue, "--role", "issuer", "--name", slot)
        for part, ending in SECRETS.items():
            secret = Path(f"certs/{slot}{ending}").read_text()
            ssm.put_parameter(Type="SecureString", Name=f"/lab/{slot}/{part}", Value=secret)
    os.environ.update(MILLGRID_ENDPOINT="https://grid.lab.internal:7070", MILLGRID_CA="ca/ca.pem")
    os.environ.update(MILLGRID_CERT="certs/ada.pem", MILLGRID_KEY="certs/ada.key")
