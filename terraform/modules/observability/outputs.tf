output "topic_arn" {
  description = "Where alarms go: subscribe whatever else has to know."
  value       = aws_sns_topic.alarms.arn
}

output "log_groups" {
  description = "Log groups of coordinators and workers."
  value       = { for kind, group in aws_cloudwatch_log_group.machines : kind => group.name }
}

output "task_log_groups" {
  description = "The log group of each pool that sends what its tasks write."
  value       = { for pool, group in aws_cloudwatch_log_group.tasks : pool => group.name }
}
