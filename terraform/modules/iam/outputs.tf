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

output "autoscaling_role_arn" {
  description = "The service-linked role that may use `root_key_arn`; null without one."
  value       = one(aws_kms_grant.autoscaling[*].grantee_principal)
}

output "tunnel" {
  description = "The Session Manager document that forwards the client port, and the policy that allows only that."
  value       = { document = aws_ssm_document.tunnel.name, policy_arn = aws_iam_policy.tunnel.arn }
}
