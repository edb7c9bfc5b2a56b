output "coordinator_profiles" {
  description = "The instance profile of each coordinator."
  value       = { for slot, profile in aws_iam_instance_profile.coordinator : slot => profile.name }
}

output "worker_profiles" {
  description = "The instance profile of each pool."
  value       = { for pool, profile in aws_iam_instance_profile.worker : pool => profile.name }
}

output "worker_roles" {
  description = "The role's ARN of each pool, as coordinators know its workers by it."
  value       = { for pool, role in aws_iam_role.worker : pool => role.arn }
}

output "data_role" {
  description = "The ARN of the role from which owners get credentials; null without `data`."
  value       = local.data_role_arn
}
