"""The answers that Nextflow, Cromwell and miniwdl act on."""

import json
import re
import sys
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from harness import container, until

REQUIREMENT = "MISCONFIGURATION:JOB_RESOURCE_REQUIREMENT - "
MAX_RESOURCE = "MISCONFIGURATION:COMPUTE_ENVIRONMENT_MAX_RESOURCE - "
OUT_OF_MEMORY = "OutOfMemoryError: Container killed due to memory usage"


class Registry(BaseHTTPRequestHandler):
    """Answers with the status that is the repository's name."""

    def do_GET(self):
        self.send_response(int(self.path.split("/")[2]))
        self.send_header("WWW-Authenticate", 'Basic realm="test"')
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_HEAD = do_GET


@pytest.fixture
def registry(network):
    with ThreadingHTTPServer(("127.0.0.1", 0), Registry) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def paused_queue(grid, *limits):
    name = f"q{uuid.uuid4().hex}"
    grid.millgrid("queue", "create", name, *limits)
    grid.millgrid("queue", "pause", name)
    return name


def asking(**amounts):
    return {"resourceRequirements": [{"type": kind, "value": str(value)} for kind, value in amounts.items()]}


def test_only_a_job_that_can_never_start_is_misconfigured(api, grid):
    queue = paused_queue(grid, "--max-cpus", 1)
    grid.millgrid("queue", "quota", queue, "--max-mem", "300M")
    unlisted = api.register(
        volumes=[{"name": "a", "host": {"sourcePath": "/unlisted"}}],
        mountPoints=[{"sourceVolume": "a", "containerPath": "/a"}],
    )
    for amounts in (asking(VCPU=5), asking(GPU=8)):
        with pytest.raises(api.batch.exceptions.ClientException, match=REQUIREMENT):
            api.submit(jobQueue=queue, containerOverrides=amounts)

    cases = [
        ({}, None),
        ({"jobDefinition": unlisted}, REQUIREMENT),
        ({"containerOverrides": asking(VCPU=2)}, MAX_RESOURCE),
        ({"containerOverrides": asking(MEMORY=400)}, MAX_RESOURCE),
    ]
    ids = [api.submit(jobQueue=queue, **request) for request, _ in cases]

    described = api.batch.describe_jobs(jobs=ids)["jobs"]
    listed = api.batch.list_jobs(jobQueue=queue, jobStatus="RUNNABLE")["jobSummaryList"][::-1]
    for jobs in (described, listed):
        for job, (request, expected) in zip(jobs, cases, strict=True):
            found = re.match(r"MISCONFIGURATION:\w+ - ", job["statusReason"])
            assert (job["status"], found and found[0]) == ("RUNNABLE", expected), (request, job["statusReason"])
    assert "/unlisted" in described[1]["statusReason"]

    array = api.submit(jobQueue=queue, containerOverrides=asking(VCPU=2), arrayProperties={"size": 2})
    command = f"batch list-jobs --array-job-id {array} --job-status RUNNABLE --query jobSummaryList[].statusReason"
    reasons = json.loads(grid.millgrid("batch", "exec", "--", sys.executable, "-m", "awscli", *command.split()).stdout)
    assert [reason.startswith(MAX_RESOURCE) for reason in reasons] == [True, True]
    assert api.describe(f"{array}:1")["statusReason"].startswith(MAX_RESOURCE)


@pytest.mark.parametrize("limit", ["set", "quota"])
def test_an_sdk_retries_a_full_queue_unless_the_job_can_never_fit(api, grid, limit):
    queue = paused_queue(grid)
    grid.millgrid("queue", limit, queue, "--max-queued", 1)
    with pytest.raises(api.batch.exceptions.ClientException, match="split the job"):
        api.submit(jobQueue=queue, arrayProperties={"size": 2})

    first = api.submit(jobQueue=queue)
    statuses = []

    def make_room(response, **_):
        statuses.append(response[0].status_code)
        api.batch.cancel_job(jobId=first, reason="room")

    batch = api.gateway.client("batch", retries={"mode": "standard"})
    batch.meta.events.register_first("needs-retry.batch.SubmitJob", make_room)
    batch.submit_job(jobName="patient", jobQueue=queue, jobDefinition="shell")
    assert statuses == [429, 200]


def test_a_stopped_job_has_its_own_exit_code(api, grid):
    script = "trap 'exit {}' TERM; echo ready; while :; do sleep 0.1; done"
    late = api.submit(script.format(4), timeout={"attemptDurationSeconds": 3})
    array = api.submit(script.format("$AWS_BATCH_JOB_ARRAY_INDEX"), arrayProperties={"size": 2})
    until(lambda: grid.millgrid("logs", array, code=None).stdout.count("ready") == 2)
    api.batch.terminate_job(jobId=array, reason="enough")

    api.wait(array)
    children = [api.wait(f"{array}:{index}") for index in range(2)]
    listed = api.batch.list_jobs(arrayJobId=array, jobStatus="FAILED")["jobSummaryList"]
    for jobs in (children, listed):
        assert [(job["status"], job["container"]["exitCode"]) for job in jobs] == [("FAILED", 0), ("FAILED", 1)]
    job = api.wait(late)
    assert (job["status"], job["statusReason"]) == ("FAILED", "Job attempt duration exceeded timeout")
    assert job["container"]["exitCode"] == job["attempts"][0]["container"]["exitCode"] == 4


def test_only_a_batch_job_outlives_a_child_that_ran_out_of_memory(api, grid):
    rules = [{"onExitCode": "75", "action": "RETRY"}, {"onReason": "*", "action": "EXIT"}]

    def submit(script):
        overrides = {"command": ["bash", "-c", script], **asking(MEMORY=32)}
        return api.submit(containerOverrides=overrides, retryStrategy={"attempts": 2, "evaluateOnExit": rules})

    def ends(job_id):
        attempts = [attempt["container"] for attempt in api.wait(job_id)["attempts"]]
        return [(attempt["exitCode"], attempt.get("reason")) for attempt in attempts]

    survivor = submit("tail /dev/zero; exit $((AWS_BATCH_JOB_ATTEMPT == 1 ? 75 : 0))")
    victim = submit("exec tail /dev/zero")
    assert ends(survivor) == [(75, OUT_OF_MEMORY), (0, None)]
    assert api.describe(survivor)["status"] == "SUCCEEDED"
    assert ends(victim) == [(137, OUT_OF_MEMORY)]
    grid.millgrid("run", "--image", api.image, "--mem", "32M", "--", "bash", "-c", "tail /dev/zero; exit 0", code=137)


def test_only_a_denied_pull_is_unauthorized(api, registry):
    def submit(status):
        properties = container(f"{registry}/{status}:1")
        api.batch.register_job_definition(jobDefinitionName="pull", type="container", containerProperties=properties)
        return api.submit(jobDefinition="pull")

    ids = [submit(status) for status in (401, 403, 404)]
    *denied, missing = (api.wait(job_id)["attempts"][-1]["container"]["reason"] for job_id in ids)
    for reason in denied:
        assert reason.startswith("CannotPullContainerError: unauthorized")
        assert "repositoryCredentials" in reason and "--image" not in reason
    assert missing.startswith("CannotPullContainerError: not found") and "unauthorized" not in missing


def test_nodes_get_the_largest_shared_memory_of_all_ranges(api):
    command = ["bash", "-c", "echo $(($(stat -fc %b*%S /dev/shm) >> 20))"]

    def role(nodes, mib):
        properties = container(api.image, command=command, linuxParameters={"sharedMemorySize": mib})
        return {"targetNodes": nodes, "container": properties}

    nodes = {"numNodes": 2, "mainNode": 0, "nodeRangeProperties": [role("0", 8), role("1", 16)]}
    api.batch.register_job_definition(jobDefinitionName="roles", type="multinode", nodeProperties=nodes)
    assert api.output(api.submit(jobDefinition="roles") + "#0") == ["16"]


def test_the_cromwell_page_lists_the_volumes_of_a_default_task():
    page = (Path(__file__).parents[2] / "docs/batch/engines.md").read_text().split("## Cromwell\n")[1]
    listed = dict(re.findall(r'"[\w-]+=(/[\w/-]+)(:rw)?"', page))
    assert listed.get("/cromwell_root") == ":rw"
    for source in ("/usr/local/bin/fetch_and_run.sh", "/usr/local/aws-cli", "/var/lib/cloud/data/instance-id"):
        assert any(Path(source).is_relative_to(directory) for directory in listed), source
