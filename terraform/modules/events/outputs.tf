output "event_bus_arn" {
  description = "The bus, for `event_bus_arn` of modules/grid."
  value       = local.own_bus ? "arn:${data.aws_partition.this.partition}:events:${local.in_account}:event-bus/${local.bus_name}" : var.event_bus_arn
}

output "destinations" {
  description = "Where to read the events; null for a route that is off. Events that EventBridge can't deliver go to `undelivered_queue_url`."
  value = {
    queue_url             = one(aws_sqs_queue.events[*].url)
    topic_arn             = local.targets.sns
    stream_arn            = local.targets.kinesis
    table                 = one(aws_dynamodb_table.jobs[*].name)
    undelivered_queue_url = aws_sqs_queue.undelivered.url
  }
}
