mock_provider "aws" {
  source = "../../tests/mocks"
}

variables {
  name          = "lab"
  routes        = { sqs = true }
  event_bus_arn = "arn:aws:events:eu-central-1:123456789012:event-bus/team"
}

run "a_queue_on_your_bus_needs_nothing_else" {
  command = plan

  assert {
    condition     = keys(aws_cloudwatch_event_rule.this) == ["sqs"] && aws_cloudwatch_event_rule.this["sqs"].event_bus_name == "team"
    error_message = "There is one rule, on the given bus."
  }

  assert {
    condition     = length(aws_cloudwatch_event_bus.this) + length(aws_iam_role.delivery) + length(aws_kms_key.topic) + length(aws_kinesis_stream.events) == 0
    error_message = "A route that is off costs nothing."
  }
}
