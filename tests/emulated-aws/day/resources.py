"""The plan's resources in moto: those that the programs use, and those whose documents moto validates."""

from __future__ import annotations

import boto3
from plan import Plan
from provider import REGION


def create(plan: Plan) -> None:
    s3, iam, logs = (boto3.client(name) for name in ["s3", "iam", "logs"])
    bucket, (versioning,) = plan.one("s3_bucket")["bucket"], plan.one("s3_bucket_versioning")["versioning_configuration"]
    s3.create_bucket(Bucket=bucket, CreateBucketConfiguration={"LocationConstraint": REGION})
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": versioning["status"]})
    for role in plan.all("iam_role"):
        iam.create_role(RoleName=role["name"], AssumeRolePolicyDocument=role["assume_role_policy"])
        for policy in plan.all("iam_role_policy", role=role["id"]):
            iam.put_role_policy(RoleName=role["name"], PolicyName=policy["name"], PolicyDocument=policy["policy"])
    for group in plan.all("cloudwatch_log_group"):
        logs.create_log_group(logGroupName=group["name"])
