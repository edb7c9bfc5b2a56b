output "bucket" {
  description = "Name of the grid's bucket."
  value       = aws_s3_bucket.this.bucket

  # The first object is already encrypted with the grid's key.
  depends_on = [aws_s3_bucket_server_side_encryption_configuration.this, aws_s3_bucket_versioning.this]
}

output "bucket_arn" {
  description = "ARN of the grid's bucket."
  value       = aws_s3_bucket.this.arn
}

output "kms_key_arn" {
  description = "The key by which bucket, logs and shared files are encrypted."
  value       = aws_kms_key.this.arn
}

output "file_system" {
  description = "The shared file system, with the ids of its access points by their names; null if there is none."
  value = var.file_system == null ? null : {
    id  = aws_efs_file_system.this[0].id
    arn = aws_efs_file_system.this[0].arn

    security_group_id = one(aws_security_group.file_system[*].id)
    access_points = {
      for name, point in aws_efs_access_point.this : name => { id = point.id, arn = point.arn }
    }
  }

  # Whoever mounts it finds its mount targets.
  depends_on = [aws_efs_mount_target.this, aws_efs_file_system_policy.this]
}
