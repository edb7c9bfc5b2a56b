output "security_group_id" {
  description = "The coordinators' security group."
  value       = one(aws_security_group.this[*].id)
}

output "addresses" {
  description = "The private address of each coordinator, which stays when its machine is replaced."
  value       = { for slot, interface in aws_network_interface.slot : slot => interface.private_ip }
}

output "groups" {
  description = "The Auto Scaling group of each coordinator."
  value       = { for slot, group in aws_autoscaling_group.slot : slot => group.name }
}

output "volumes" {
  description = "Values of the tag `millgrid:slot`, by which the coordinators' volumes are found."
  value       = [for slot in sort(keys(var.slots)) : "${var.name}/${slot}"]
}

output "launch_templates" {
  description = "The id and the current version of each coordinator's launch template."
  value       = { for slot, template in aws_launch_template.slot : slot => { id = template.id, version = template.latest_version } }
}
