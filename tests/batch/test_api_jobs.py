"""Jobs and their definitions, through boto3."""

import json
import uuid

import pytest
from checked import Api, paged
from harness import Gateway, container, until


@pytest.fixture
def paused(grid):
    """The name of a new queue that starts no job."""
    name = f"q{uuid.uuid4().hex}"
    grid.millgrid("queue", "create", name)
    grid.millgrid("queue", "pause", name)
    return name


def variables(**values):
    return [{"name": name, "value": value} for name, value in values.items()]


def listed(api, **request):
    return [job["jobId"] for job in paged(api.batch, "list_jobs", **request)["jobSummaryList"]]


def test_overrides_and_parameters_reach_the_job_as_text(api, grid):
    text = "{index} {{job}} ${HOME} $x {{{a}}} ${{b}} é"
    script = 'printf "%s\\n" "$0" "$1" "$A" "$B" $AWS_BATCH_JOB_ID $AWS_BATCH_JQ_NAME $PWD'
    command = ["sh", "-c", script, "Ref::a", "Ref::b"]
    arn = api.batch.register_job_definition(
        jobDefinitionName="texts",
        type="container",
        containerProperties=container(api.image, command=command, environment=variables(A="kept", B="old")),
        parameters={"a": "default", "b": "old"},
        tags={"team": "ml"},
        schedulingPriority=5,
    )["jobDefinitionArn"]
    echoed = {"tags": {"a.io/run name": "x=y"}, "propagateTags": True, "shareIdentifier": "lab"}
    overrides = {"environment": variables(B=text)}
    job_id = api.submit(jobDefinition=arn, parameters={"b": text}, containerOverrides=overrides, **echoed)
    assert api.output(job_id) == ["default", text, "kept", text, job_id, "default", "/app"]
    job = api.describe(job_id)
    assert job.items() >= {**echoed, "status": "SUCCEEDED", "jobDefinition": arn, "schedulingPriority": 5}.items()
    assert job["createdAt"] <= job["startedAt"] <= job["stoppedAt"]
    assert api.batch.list_tags_for_resource(resourceArn=job["jobArn"])["tags"] == echoed["tags"]
    assert grid.json("show", job_id)["labels"] == {"team": "ml", **echoed["tags"]}
    assert api.batch.describe_jobs(jobs=["0", "99999999", "junk", f"{job_id}:0"])["jobs"] == []


def test_volumes_and_secrets_are_in_the_container(api, grid):
    (grid.shared / "sub").mkdir()
    (grid.shared / "sub/file").write_text("mounted\n")
    (grid.state / "secrets").mkdir(exist_ok=True)
    (grid.state / "secrets/token").write_text("12345")
    grid.millgrid("secret", "grant", "file:token", "--queue", "default")
    efs = {"fileSystemId": "fs-1", "rootDirectory": "/sub", "authorizationConfig": {"accessPointId": "shared"}}
    host = {"sourcePath": str(grid.shared)}
    arn = api.register(
        volumes=[{"name": "a", "host": host}, {"name": "b", "efsVolumeConfiguration": efs}, {"name": "c"}],
        mountPoints=[{"sourceVolume": name, "containerPath": f"/{name}", "readOnly": name == "a"} for name in "abc"],
        linuxParameters={"sharedMemorySize": 8, "tmpfs": [{"containerPath": "/d", "size": 1}]},
        secrets=[{"name": "TOKEN", "valueFrom": "file:token"}],
        user="1234:1234",
    )
    script = "cat /a/sub/file /b/file; touch /c/x /d/x; test -w /a; echo $? ${#TOKEN} $UID"
    job_id = api.submit(script + " $(($(stat -fc %b*%S /dev/shm) >> 20))", jobDefinition=arn)
    assert api.output(job_id) == ["mounted", "mounted", "1 5 1234 8"]


def test_a_private_directory_is_refused_inside_a_host_volume(api, grid):
    (grid.shared / "cache").mkdir()
    arn = api.register(
        volumes=[{"name": "a", "host": {"sourcePath": str(grid.shared)}}],
        mountPoints=[{"sourceVolume": "a", "containerPath": "/a"}],
        linuxParameters={"tmpfs": [{"containerPath": "/a/cache", "size": 1}]},
    )
    job = api.wait(api.submit("true", jobDefinition=arn))
    assert "can't be inside another mount" in job["container"]["reason"]


def test_requirements_reach_the_spec(api, grid, paused):
    grid.millgrid("license", "set", "solver", "--total", 3)
    grid.millgrid("secret", "grant", "ssm:/lab/registry", "--queue", paused)
    properties = {
        "image": "registry.test/tool:1",
        "vcpus": 3,
        "memory": 100,
        "ephemeralStorage": {"sizeInGiB": 1},
        "runtimePlatform": {"cpuArchitecture": "ARM64"},
        "repositoryCredentials": {"credentialsParameter": "arn:aws:ssm:us-east-1:1:parameter/lab/registry"},
    }
    one, two = ({"consumableResourceList": [{"consumableResource": "solver", "quantity": n}]} for n in (1, 2))
    api.batch.register_job_definition(
        jobDefinitionName="needs", type="container", containerProperties=properties, consumableResourceProperties=one
    )
    job_id = api.submit(
        jobDefinition="needs",
        jobQueue=paused,
        containerOverrides={"instanceType": "m7g.large", "resourceRequirements": [{"type": "VCPU", "value": "0.25"}]},
        consumableResourcePropertiesOverride=two,
        schedulingPriorityOverride=9999,
    )
    exported = grid.millgrid("job", "export", job_id).stdout
    for expected in ["0.25", "100M", "1G", "aarch64", "m7g.large", "ssm:/lab/registry", "solver = 2", "= 1000"]:
        assert expected in exported


def test_the_first_matching_exit_rule_decides(api):
    stop = {"onReason": "*", "action": "EXIT"}
    cases = [
        ("exit 7", [], [7, 7]),
        ("exit 7", [{"onStatusReason": "Host EC2*", "action": "RETRY"}, stop], [7]),
        ("exit 75", [{"onExitCode": "7*", "action": "RETRY"}, stop], [75, 75]),
        ("exit $((201 - AWS_BATCH_JOB_ATTEMPT))", [{"onExitCode": "7", "action": "EXIT"}], [200, 199]),
        ("kill -KILL $$", [{"onExitCode": "137", "action": "RETRY"}, stop], [137, 137]),
        ("kill -TERM $$", [{"onExitCode": "137", "action": "RETRY"}, stop], [143]),
    ]
    late = api.submit("sleep 600", timeout={"attemptDurationSeconds": 1}, retryStrategy={"attempts": 2})
    ids = [api.submit(script, retryStrategy={"attempts": 2, "evaluateOnExit": rules}) for script, rules, _ in cases]
    for job, (script, _, codes) in zip(map(api.wait, ids), cases, strict=True):
        assert [attempt["container"]["exitCode"] for attempt in job["attempts"]] == codes, script
        assert (job["status"], job["container"]["exitCode"]) == ("FAILED", codes[-1])
    assert [one["statusReason"] for one in api.wait(late)["attempts"]] == ["Job attempt duration exceeded timeout"]


def test_a_job_that_cannot_start_has_the_reason_of_ecs(api):
    properties = container(f"{api.image}-missing")
    api.batch.register_job_definition(jobDefinitionName="no-image", type="container", containerProperties=properties)
    ids = [api.submit(jobDefinition="no-image"), api.submit(containerOverrides={"command": ["missing"]})]
    reasons = [api.wait(job_id)["container"]["reason"].split(":")[0] for job_id in ids]
    assert reasons == ["CannotPullContainerError", "CannotStartContainerError"]


def test_arrays_and_dependencies(api):
    array = {"arrayProperties": {"size": 3}}
    script = "echo $AWS_BATCH_JOB_ID; test $AWS_BATCH_JOB_ARRAY_INDEX != 1"
    first = api.submit(script, **array)
    pairs = api.submit(**array, dependsOn=[{"jobId": first, "type": "N_TO_N"}])
    chain = api.submit(script, **array, dependsOn=[{"type": "SEQUENTIAL"}])
    after = api.submit(dependsOn=[{"jobId": first}])
    for job_id, indexes in [(first, [0, 2]), (pairs, [0, 2]), (chain, [0])]:
        assert api.wait(job_id)["arrayProperties"]["statusSummary"]["FAILED"] == 3 - len(indexes)
        assert listed(api, arrayJobId=job_id, jobStatus="SUCCEEDED") == [f"{job_id}:{index}" for index in indexes]
    assert api.output(f"{first}:2") == [f"{first}:2"]
    assert api.wait(after)["statusReason"] == api.wait(f"{chain}:2")["statusReason"] == "Dependent Job failed"


def test_only_terminate_stops_a_running_job(api, paused):
    running, waiting = api.submit("sleep 600"), api.submit(jobQueue=paused)
    assert "paused" in api.describe(waiting)["statusReason"]
    until(lambda: running in listed(api, jobQueue="default"))
    for job_id in (running, waiting):
        api.batch.cancel_job(jobId=job_id, reason="obsolete")
    assert api.wait(waiting).items() >= {"statusReason": "obsolete", "isCancelled": True}.items()
    answer = json.loads(api.post("v1/terminatejobs", {"jobs": [running, waiting, ""], "reason": "enough"})[1])
    assert (answer["successful"], answer["errors"][0]["job"]) == ([running, waiting], "")
    for unknown in (str(uuid.uuid4()), "nonexisting_job", "999999999"):
        api.batch.terminate_job(jobId=unknown, reason="unknown")
        api.batch.cancel_job(jobId=unknown, reason="unknown")
    assert api.wait(running).items() >= {"statusReason": "enough", "isTerminated": True}.items()
    array = api.submit(jobQueue=paused, arrayProperties={"size": 2})
    api.batch.terminate_job(jobId=f"{array}:1", reason="one")
    assert [api.describe(array + part)["status"] for part in ("", ":0", ":1")] == ["PENDING", "RUNNABLE", "FAILED"]


def test_a_multi_node_job_ends_with_its_main_node(api):
    report = "echo $AWS_BATCH_JOB_ID $AWS_BATCH_JOB_NUM_NODES ${AWS_BATCH_JOB_MAIN_NODE_PRIVATE_IPV4_ADDRESS-main}"
    main = container(
        api.image,
        command=["sh", "-c", f"{report}; until test -e /shared/child; do sleep 0.1; done"],
        volumes=[{"name": "shared", "efsVolumeConfiguration": {"fileSystemId": "shared"}}],
        mountPoints=[{"sourceVolume": "shared", "containerPath": "/shared"}],
    )
    nodes = {"numNodes": 5, "mainNode": 0, "nodeRangeProperties": [{"targetNodes": "0:", "container": main}]}
    api.batch.register_job_definition(jobDefinitionName="nodes", type="multinode", nodeProperties=nodes)

    def submit(**children):
        overrides = {"numNodes": 2, "nodePropertyOverrides": [{"targetNodes": "1:", **children}]}
        return api.submit(jobDefinition="nodes", nodeOverrides=overrides)

    job_id = submit(containerOverrides={"command": ["sh", "-c", f"{report}; touch /shared/child; sleep 600"]})
    assert api.wait(job_id)["status"] == "SUCCEEDED"
    ids = listed(api, multiNodeJobId=job_id, jobStatus="SUCCEEDED")
    assert [api.output(node) for node in ids] == [[f"{job_id}#0 2 main"], [f"{job_id}#1 2 127.0.0.1"]]
    with pytest.raises(api.batch.exceptions.ClientException, match="nodeRangeProperties"):
        submit(instanceTypes=["m7i.large"])


def test_lists_are_filtered_and_paged(api, grid, paused):
    arn = api.register("listed")
    one = api.submit(jobQueue=paused, jobName="Fit1", shareIdentifier="lab")
    two = api.submit(jobQueue=paused, jobName="fit10", jobDefinition=arn)
    grid.millgrid("submit", "--queue", paused, "--name", "fit1", "--", "true")
    assert listed(api, jobQueue=paused, jobStatus="RUNNABLE") == [two, one]
    assert listed(api, jobQueue=paused) == []
    api.batch.cancel_job(jobId=two, reason="finished jobs are listed too")
    created = api.describe(one)["createdAt"]
    for name, value, expected in [
        ("JOB_NAME", "fit1", [one]),
        ("JOB_NAME", "FIT1*", [two, one]),
        ("JOB_DEFINITION", "list*", [two]),
        ("JOB_DEFINITION", arn, [two]),
        ("SHARE_IDENTIFIER", "lab", [one]),
        ("BEFORE_CREATED_AT", created, []),
        ("AFTER_CREATED_AT", created - 1, [two, one]),
    ]:
        assert listed(api, jobQueue=paused, filters=[{"name": name, "values": [str(value)]}]) == expected, name
    queues = paged(api.batch, "describe_job_queues", jobQueues=["default", paused, "missing"])["jobQueues"]
    assert [queue["jobQueueName"] for queue in queues] == ["default", paused]
    arn = queues[0]["computeEnvironmentOrder"][0]["computeEnvironment"]
    (environment,) = api.batch.describe_compute_environments(computeEnvironments=[arn])["computeEnvironments"]
    assert environment["computeResources"]["maxvCpus"] == 8


def test_a_pool_is_a_compute_environment(api, grid):
    grid.millgrid("pool", "create", "cheap", "--max", 3, "--cpus", 2, "--mem", "1G", "--label", "lifecycle=spot")
    try:
        (environment,) = api.batch.describe_compute_environments()["computeEnvironments"]
    finally:
        grid.millgrid("pool", "delete", "cheap")
    assert environment["computeResources"].items() >= {"type": "SPOT", "minvCpus": 0, "maxvCpus": 6}.items()


def test_definitions_have_revisions_and_are_private_until_shared(api, grid, paused):
    def revisions(user, **request):
        return [one["revision"] for one in paged(user.batch, "describe_job_definitions", **request)["jobDefinitions"]]

    arns = [api.register("etl") for _ in range(3)]
    api.batch.deregister_job_definition(jobDefinition=arns[2])
    assert revisions(api, jobDefinitionName="etl", status="ACTIVE") == [2, 1]
    assert revisions(api, jobDefinitions=["etl:1", "missing:1", arns[2]]) == [1, 3]
    with Gateway(grid.as_user("bob")) as gateway:
        bob = Api(gateway, api.image)
        assert revisions(bob, jobDefinitionName="etl") == []
        assert gateway.grid.millgrid("batch", "share", "etl", code=None).returncode != 0
        assert grid.json("batch", "share", "etl")["revision"] == 2
        assert bob.describe(bob.submit(jobDefinition="etl", jobQueue=paused))["jobDefinition"] == arns[1]
        with pytest.raises(bob.batch.exceptions.ClientException):
            bob.batch.deregister_job_definition(jobDefinition=arns[1])
        grid.millgrid("batch", "share", "etl", "--undo")
        assert revisions(bob, jobDefinitionName="etl") == []


def test_a_retry_gives_the_same_job_whatever_happens_in_between(api, paused):
    def submit(invocation):
        request = {"jobName": "once", "jobQueue": paused, "jobDefinition": "once"}
        return json.loads(api.post("v1/submitjob", request, {"amz-sdk-invocation-id": invocation})[1])["jobId"]

    api.register("once")
    first, other = submit("a"), submit("b")
    api.gateway.restart()
    assert submit("a") == first
    api.register("once")
    assert submit("a") == first
    for revision in (1, 2):
        api.batch.deregister_job_definition(jobDefinition=f"once:{revision}")
    assert submit("a") == first
    assert listed(api, jobQueue=paused, jobStatus="RUNNABLE") == [other, first]
