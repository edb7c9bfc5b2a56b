output "endpoint" {
  description = "The URL of the grid."
  value       = "https://${aws_route53_record.grid.name}:7070"

  depends_on = [aws_route53_record.coordinator]
}

output "zone_id" {
  description = "The hosted zone."
  value       = local.zone_id
}
