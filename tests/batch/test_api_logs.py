"""Jobs' logs through the API of CloudWatch Logs."""

import pytest
from checked import messages, paged
from harness import until


def read_all(api, stream, forward, **request):
    """The messages of all pages, oldest first."""
    found = []
    while True:
        page = api.logs.get_log_events(**stream, startFromHead=forward, **request)
        found = found + messages(page) if forward else messages(page) + found
        token = page["nextForwardToken" if forward else "nextBackwardToken"]
        if token == request.get("nextToken"):
            return found
        request["nextToken"] = token


@pytest.mark.soak
def test_a_large_log_is_paged_in_both_directions(api):
    stream = api.stream(api.submit("seq -f %0400g 3000; printf '€%.0s' {1..100000}; printf '\\n\\nlast'"))
    for forward in (True, False):
        lines = read_all(api, stream, forward)
        assert lines[:3000] == [f"{number:0400}" for number in range(1, 3001)]
        assert ("".join(lines[3000:-1]), lines[-1]) == ("€" * 100_000, "last")
    assert messages(api.logs.get_log_events(**stream, limit=1)) == ["last"]
    for wrong in ({"logGroupName": "other"}, {"logStreamName": "junk"}, {"logStreamName": "a/default/99999999-0-1"}):
        with pytest.raises(api.logs.exceptions.ResourceNotFoundException):
            api.logs.get_log_events(**stream | wrong)
    with pytest.raises(api.logs.exceptions.InvalidParameterException):
        api.logs.get_log_events(**stream, nextToken="junk")


def test_a_running_job_is_followed_and_its_outputs_are_merged_by_time(api):
    job_id = api.submit("echo one >&2; sleep 2; echo two; sleep 2; printf 'three\\nunfinished' >&2; sleep 600")
    name = until(lambda: api.describe(job_id)["container"].get("logStreamName"))
    stream = {"logGroupIdentifier": "arn:aws:logs:us-east-1:1:log-group:/aws/batch/job", "logStreamName": name}
    until(lambda: "three" in read_all(api, stream, True))
    page = api.logs.get_log_events(**stream)
    assert messages(page) == ["one", "two", "three"]
    api.batch.terminate_job(jobId=job_id, reason="done")
    api.wait(job_id)
    assert read_all(api, stream, True, nextToken=page["nextForwardToken"]) == ["unfinished"]
    time = page["events"][1]["timestamp"]
    for forward in (True, False):
        assert read_all(api, stream, forward, limit=1) == ["one", "two", "three", "unfinished"]
        assert read_all(api, stream, forward, startTime=time, endTime=time + 1) == ["two"]


def test_a_follower_gets_no_event_twice_and_events_never_change(api):
    script = "for i in $(seq 25); do echo out $i; echo error $i >&2; sleep 0.1; done"
    job_id = api.submit(script)
    name = until(lambda: api.describe(job_id)["container"].get("logStreamName"))
    request = {"logGroupName": "/aws/batch/job", "logStreamNames": [name]}
    seen = {}
    followed = []

    def poll():
        has_ended = "stoppedAt" in api.describe(job_id)
        for event in api.logs.filter_log_events(**request)["events"]:
            assert seen.setdefault(event["eventId"], event) == event
        # `aws logs tail --follow` asks from the newest time that it knows, and skips the IDs seen at that time.
        newest = max((event["timestamp"] for event in followed), default=0)
        known = {(event["timestamp"], event["eventId"]) for event in followed}
        events = api.logs.filter_log_events(**request, startTime=newest)["events"]
        followed.extend([event for event in events if (event["timestamp"], event["eventId"]) not in known])
        return has_ended

    until(poll)
    assert len(seen) == 50
    assert len({event["message"] for event in followed}) == len(followed) > 0
    job = api.describe(job_id)
    assert all(job["startedAt"] <= event["timestamp"] <= job["stoppedAt"] for event in seen.values())


def test_streams_are_listed_and_filtered(api):
    arn = api.register("filtered", logConfiguration={"logDriver": "awslogs", "options": {"awslogs-group": "own"}})
    script = "echo ERROR disk $AWS_BATCH_JOB_ARRAY_INDEX; echo WARN disk full"
    api.wait(api.submit(script, jobDefinition=arn, arrayProperties={"size": 2}))
    streams = paged(api.logs, "describe_log_streams", logGroupName="own", orderBy="LogStreamName", descending=True)
    _, first = (stream["logStreamName"] for stream in streams["logStreams"])

    def search(**request):
        return messages(paged(api.logs, "filter_log_events", logGroupName="own", **request))

    error, warning = "ERROR disk 0", "WARN disk full"
    assert search(logStreamNamePrefix="filtered/", filterPattern="ERROR") == [error, "ERROR disk 1"]
    for pattern, expected in [
        ("disk -ERROR", [warning]),
        ('"disk full"', [warning]),
        ("?ERROR ?WARN", [error, warning]),
        (r"%^E.+\d$%", [error]),
        ("error", []),
    ]:
        assert search(logStreamNames=[first], filterPattern=pattern) == expected, pattern
    with pytest.raises(api.logs.exceptions.InvalidParameterException, match="filterPattern"):
        search(filterPattern="{ $.level = 1 }")
