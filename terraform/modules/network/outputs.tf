output "vpc_id" {
  description = "The VPC."
  value       = aws_vpc.this.id
}

output "cidr" {
  description = "Its addresses."
  value       = var.cidr
}

output "subnets" {
  description = "The subnet for machines of each zone."
  value       = { for zone, subnet in aws_subnet.machines : zone => subnet.id }
}

output "load_balancer_subnets" {
  description = "The subnet for the load balancer of each zone: its id and its addresses."
  value       = { for zone, subnet in aws_subnet.load_balancer : zone => { id = subnet.id, cidr_block = subnet.cidr_block } }
}
