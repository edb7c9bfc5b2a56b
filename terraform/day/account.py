"""An emulated account with a grid in it, set up by the steps of `docs/aws.md`."""

from __future__ import annotations

import argparse
import os
import shutil
from pathlib import Path

import boto3
from balancer import Balancer
from endpoints import Endpoints
from groups import Groups
from hardware import Hardware
from plan import Plan
from provider import REGION
from shell import repeat, run

SLOTS = ["c1", "c2", "c3"]
SECRETS = {"cert": ".pem", "key": ".key", "issuer-cert": "-issuer.pem", "issuer-key": "-issuer.key"}


class Account:
    """The groups begin to launch when this is made, and `millgrid` then speaks to the grid through its load balancer."""

    def __init__(self, options: argparse.Namespace, home: Path, cgroup: Path) -> None:
        shutil.rmtree(options.logs, ignore_errors=True)
        options.logs.mkdir(parents=True)
        os.chdir(home)
        os.environ.update(PATH=f"{options.programs}:{os.environ['PATH']}", AWS_CA_BUNDLE=f"{home}/aws-ca.pem")
        os.environ.update(AWS_ACCESS_KEY_ID="operator", AWS_SECRET_ACCESS_KEY="none", AWS_DEFAULT_REGION=REGION)
        run("ip", "link", "set", "lo", "up")
        run("millgrid", "cluster", "init-ca", "--out", "ca")
        plan = Plan(home, options.bindings)
        hardware = Hardware(home, cgroup, options.logs, plan.one("vpc")["cidr_block"])
        self.bucket = plan.one("s3_bucket")["bucket"]
        self.groups = Groups(plan, hardware)
        self.endpoints = Endpoints(self.groups, hardware.gateway, self.bucket, home)
        interfaces = {slot: plan.one("network_interface", tags={"Name": f"lab-{slot}"}) for slot in SLOTS}
        slots = {f"{slot}.lab.internal": self.groups.slot_address(one) for slot, one in interfaces.items()}
        front = hardware.add_address(plan.one("subnet", id=plan.one("lb")["subnets"][0])["cidr_block"])
        addresses = {"grid.lab.internal": front, **slots}
        names = {record["name"]: addresses[record["name"]] for record in plan.all("route53_record")}
        hardware.bake(options.programs, names | self.endpoints.names, home / "aws-ca.pem")
        self.balancer = Balancer(front, plan.one("lb_target_group"), list(slots.values()))

        self.s3, self.ec2, self.auto_scaling = (boto3.client(name) for name in ["s3", "ec2", "autoscaling"])
        self.s3.create_bucket(Bucket=self.bucket, CreateBucketConfiguration={"LocationConstraint": REGION})
        status = plan.one("s3_bucket_versioning")["versioning_configuration"][0]["status"]
        self.s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": status})
        certify()
        repeat(self.groups.tend, 0.5)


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
