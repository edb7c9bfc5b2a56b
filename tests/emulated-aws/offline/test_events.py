"""The events of a real coordinator, through the rules, rights and state machine of the `production` example."""

from __future__ import annotations

import json
import os
import subprocess
import time
from fnmatch import fnmatchcase

import boto3
import pytest
from emulator import ACCOUNT, OPERATOR, REGION, URL
from emulator.cloud import Cloud
from emulator.permissions import listed
from jsonpath_ng import parse as json_path
from moto import mock_aws
from moto.events.models import EventPattern
from terraform_cli import Root

PROGRAMS = os.environ.get("MILLGRID_PROGRAMS")
ROUTES = ["sqs", "sns", "kinesis", "dynamodb"]
SWITCHES = ["events_to_sqs", "events_to_sns", "events_to_kinesis", "ended_jobs_table"]
NAME = "nightly"
TIMEOUT_SECONDS = 400

pytestmark = pytest.mark.skipif(not PROGRAMS, reason="the programs aren't built")


def until(what, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"not within {TIMEOUT_SECONDS} s: {what}"
        time.sleep(0.1)


class Bus:
    """Takes events, and wraps them as EventBridge does. Moto would deliver them only to SQS."""

    def __init__(self):
        self.events = {}

    def PutEvents(self, call):
        for entry in call.params["Entries"]:
            detail = json.loads(entry["Detail"])
            event = {"source": entry["Source"], "detail-type": entry["DetailType"], "detail": detail}
            self.events[detail["key"]] = {**event, "bus": entry["EventBusName"]}
        return {"FailedEntryCount": 0, "Entries": [{"EventId": "1"} for _ in call.params["Entries"]]}


class Deployment:
    """The module's resources, and the events of a job that succeeds, one that fails, and one that never starts."""

    def __init__(self, terraform, home):
        root = Root(terraform, "examples/production", home, {"emails": [], **dict.fromkeys(SWITCHES, True)})
        environment = {"PATH": os.environ["PATH"], "HOME": str(home), **OPERATOR}

        def millgrid(*words, check=True):
            subprocess.run([f"{PROGRAMS}/millgrid", *words], cwd=home, env=environment, check=check)

        with Cloud() as aws:
            aws.services["events"] = bus = Bus()
            root.run("apply", "-target=module.events")
            self.state = root.read_state()
            bus_arn = self.find("aws_cloudwatch_event_bus")["arn"]
            try:
                millgrid("dev", "--detach", "--workers", "1")
                for name in ["c1", "c2", "c3"]:
                    config = home / f".local/state/millgrid/dev/config/{name}.toml"
                    config.write_text(f'event_bus = "{bus_arn}"\nevent_endpoint = "{URL}"\n{config.read_text()}')
                    millgrid("dev", "restart", name)
                millgrid("run", "--name", NAME, "--label", "events=tasks", "--", "true")
                millgrid("run", "--", "false", check=False)
                millgrid("submit", "--hold", "--", "true")
                millgrid("cancel", "3")
                until("four events arrive", lambda: len(bus.events) == 4)
            finally:
                millgrid("dev", "down")
        self.events = list(bus.events.values())

    def find(self, kind, **wanted):
        found = [one["attributes"] for each in self.state if each["type"] == kind for one in each["instances"]]
        (only,) = [one for one in found if wanted.items() <= one.items()]
        return only

    def target(self, route):
        return self.find("aws_cloudwatch_event_target", target_id=route)

    def rule(self, route):
        return self.find("aws_cloudwatch_event_rule", name=self.target(route)["rule"])

    def delivered(self, route):
        rule = self.rule(route)
        bus, pattern = self.find("aws_cloudwatch_event_bus", name=rule["event_bus_name"]), rule["event_pattern"]
        return [
            one for one in self.events if one["bus"] == bus["arn"] and EventPattern.load(pattern).matches_event(one)
        ]

    def role_allows(self, arn, service, action, resource):
        role = self.find("aws_iam_role", arn=arn)
        assumed = allows(role["assume_role_policy"], service, "sts:AssumeRole", None, {"aws:SourceAccount": ACCOUNT})
        return assumed and allows(
            self.find("aws_iam_role_policy", role=role["name"])["policy"], None, action, resource, {}
        )


def allows(policy, service, action, resource, keys):
    """A condition on a key that the request lacks doesn't hold."""
    return any(
        one.get("Principal") == (service and {"Service": f"{service}.amazonaws.com"})
        and any(fnmatchcase(action, pattern) for pattern in listed(one["Action"]))
        and one.get("Resource") in (resource, "*")
        and all(
            keys.get(key) in listed(values)
            for test in one.get("Condition", {}).values()
            for key, values in test.items()
        )
        for one in json.loads(policy)["Statement"]
    )


@pytest.fixture(scope="module")
def deployment(terraform, tmp_path_factory):
    return Deployment(terraform, tmp_path_factory.mktemp("events"))


@pytest.mark.parametrize("route, tasks", [("sqs", 1), ("kinesis", 1), ("sns", 0), ("dynamodb", 0)])
def test_each_rule_matches_its_events(deployment, route, tasks):
    kinds = sorted(one["detail-type"] for one in deployment.delivered(route))
    assert kinds == ["Millgrid Job Ended"] * 3 + ["Millgrid Task Ended"] * tasks


def test_every_event_has_a_partition_key(deployment):
    path = json_path(deployment.target("kinesis")["kinesis_target"][0]["partition_key_path"])
    keys = {found.value for event in deployment.delivered("kinesis") for found in path.find(event)}
    assert len(keys) == 4 and all(0 < len(key) <= 256 for key in keys)


def test_eventbridge_may_deliver(deployment):
    def may_send(queue_arn, route):
        queue = deployment.find("aws_sqs_queue", arn=queue_arn)
        policy = deployment.find("aws_sqs_queue_policy", queue_url=queue["url"])["policy"]
        source = {"aws:SourceArn": deployment.rule(route)["arn"]}
        return not queue["kms_master_key_id"] and allows(policy, "events", "sqs:SendMessage", queue_arn, source)

    sqs, sns, kinesis, dynamodb = map(deployment.target, ROUTES)
    assert may_send(sqs["arn"], "sqs") and not may_send(sqs["arn"], "sns")
    assert all(may_send(deployment.target(route)["dead_letter_config"][0]["arn"], route) for route in ROUTES)
    # For an encrypted topic, EventBridge supplies no condition keys.
    key = deployment.find("aws_kms_key", arn=deployment.find("aws_sns_topic", arn=sns["arn"])["kms_master_key_id"])
    assert allows(deployment.find("aws_sns_topic_policy")["policy"], "events", "sns:Publish", sns["arn"], {})
    assert all(allows(key["policy"], "events", action, "*", {}) for action in ["kms:Decrypt", "kms:GenerateDataKey"])
    assert deployment.role_allows(kinesis["role_arn"], "events", "kinesis:PutRecord", kinesis["arn"])
    assert deployment.role_allows(dynamodb["role_arn"], "events", "states:StartExecution", dynamodb["arn"])
    machine, table = (
        deployment.find("aws_sfn_state_machine", arn=dynamodb["arn"]),
        deployment.find("aws_dynamodb_table"),
    )
    assert deployment.role_allows(machine["role_arn"], "states", "dynamodb:PutItem", table["arn"])


@mock_aws(config={"stepfunctions": {"execute_state_machine": True}})
def test_the_table_gets_one_item_for_each_job_also_from_duplicates(deployment):
    machine, table = deployment.find("aws_sfn_state_machine"), deployment.find("aws_dynamodb_table")
    dynamodb, steps = boto3.client("dynamodb", REGION), boto3.client("stepfunctions", REGION)
    dynamodb.create_table(
        TableName=table["name"],
        BillingMode=table["billing_mode"],
        AttributeDefinitions=[
            {"AttributeName": one["name"], "AttributeType": one["type"]} for one in table["attribute"]
        ],
        KeySchema=[{"AttributeName": table[f"{kind}_key"], "KeyType": kind.upper()} for kind in ["hash", "range"]],
    )
    made = steps.create_state_machine(name="record", definition=machine["definition"], roleArn=machine["role_arn"])
    events = deployment.delivered("dynamodb")
    for number, event in enumerate(events + events[:1]):
        given = {"stateMachineArn": made["stateMachineArn"], "name": str(number), "input": json.dumps(event)}
        arn = steps.start_execution(**given)["executionArn"]
        until("the item is written", lambda arn=arn: steps.describe_execution(executionArn=arn)["status"] != "RUNNING")
        assert steps.describe_execution(executionArn=arn)["status"] == "SUCCEEDED"

    items = sorted(dynamodb.scan(TableName=table["name"])["Items"], key=lambda item: item["job"]["N"])
    assert [(one["job"]["N"], one["state"]["S"]) for one in items] == [
        ("1", "succeeded"),
        ("2", "failed"),
        ("3", "cancelled"),
    ]
    assert items[0]["name"]["S"] == NAME
    assert [json.loads(one["detail"]["S"]) for one in items] == sorted(
        (one["detail"] for one in events), key=lambda one: one["job"]
    )
