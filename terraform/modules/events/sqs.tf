# The queues use SQS's own encryption. EventBridge can't write to a queue that uses the key alias/aws/sqs.

resource "aws_sqs_queue" "events" {
  count = var.routes.sqs ? 1 : 0

  name                      = local.name
  message_retention_seconds = 14 * 86400
  sqs_managed_sse_enabled   = true
}

resource "aws_sqs_queue" "undelivered" {
  name                      = "${local.name}-undelivered"
  message_retention_seconds = 14 * 86400
  sqs_managed_sse_enabled   = true
}

locals {
  queues = merge(
    { for name in ["undelivered"] : name => { queue = aws_sqs_queue.undelivered, rules = keys(local.rules) } },
    { for queue in aws_sqs_queue.events : "events" => { queue = queue, rules = ["sqs"] } },
  )
}

data "aws_iam_policy_document" "queue" {
  for_each = local.queues

  statement {
    actions   = ["sqs:SendMessage"]
    resources = [each.value.queue.arn]

    principals {
      type        = "Service"
      identifiers = ["events.amazonaws.com"]
    }

    condition {
      test     = "ArnEquals"
      variable = "aws:SourceArn"
      values   = [for rule in each.value.rules : aws_cloudwatch_event_rule.this[rule].arn]
    }
  }
}

resource "aws_sqs_queue_policy" "this" {
  for_each = local.queues

  queue_url = each.value.queue.url
  policy    = data.aws_iam_policy_document.queue[each.key].json
}
