"""Only Terraform's repeats of successful calls are answered from memory."""

from emulator.repeats import Repeats
from emulator.wire import Request, Response

TERRAFORM = "APN/1.0 HashiCorp/1.0 Terraform/1.11.2 terraform-provider-aws/6.46.0"


def statuses(agent, invocations, answers):
    remaining = iter(answers)
    repeats = Repeats(lambda _: Response(next(remaining), {}, b""))
    headers = [{"user-agent": agent, "amz-sdk-invocation-id": invocation} for invocation in invocations]
    return [repeats.answer(Request("POST", "/", one, b"")).status for one in headers]


def test_a_repeat_gets_the_first_success_and_a_new_call_its_own_answer():
    assert statuses(TERRAFORM, "aaab", [503, 200, 409]) == [503, 200, 200, 409]


def test_the_repeats_of_other_clients_are_made_again():
    assert statuses("aws-sdk-rust/1.3", "aa", [200, 409]) == [200, 409]
