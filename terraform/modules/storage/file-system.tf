# Files that all workers of all zones see.

locals {
  file_systems = var.file_system == null ? 0 : 1
  reachable    = var.data_only ? 0 : local.file_systems
}

resource "aws_efs_file_system" "this" {
  count = local.file_systems

  encrypted       = true
  kms_key_id      = aws_kms_key.this.arn
  throughput_mode = var.file_system.elastic ? "elastic" : "bursting"

  lifecycle_policy {
    transition_to_ia = "AFTER_${var.file_system.idle_days}_DAYS"
  }

  lifecycle_policy {
    transition_to_primary_storage_class = "AFTER_1_ACCESS"
  }

  tags = { Name = var.name }
}

resource "aws_efs_backup_policy" "this" {
  count = local.file_systems

  file_system_id = aws_efs_file_system.this[0].id

  backup_policy {
    status = var.file_system.backups ? "ENABLED" : "DISABLED"
  }
}

# Roles are let in by their own policies; without TLS nobody is.
data "aws_iam_policy_document" "file_system" {
  count = local.file_systems

  statement {
    sid       = "EncryptedConnectionsAlone"
    effect    = "Deny"
    actions   = ["elasticfilesystem:ClientMount", "elasticfilesystem:ClientWrite", "elasticfilesystem:ClientRootAccess"]
    resources = [aws_efs_file_system.this[0].arn]

    principals {
      type        = "AWS"
      identifiers = ["*"]
    }

    condition {
      test     = "Bool"
      variable = "aws:SecureTransport"
      values   = ["false"]
    }
  }
}

resource "aws_efs_file_system_policy" "this" {
  count = local.file_systems

  file_system_id = aws_efs_file_system.this[0].id
  policy         = data.aws_iam_policy_document.file_system[0].json
}

# Each pool lets itself in.
resource "aws_security_group" "file_system" {
  count = local.reachable

  name        = "${var.name}-file-system"
  description = "Shared files of Millgrid ${var.name}"
  vpc_id      = var.network.vpc_id

  tags = { Name = "${var.name}-file-system" }
}

resource "aws_efs_mount_target" "this" {
  for_each = local.reachable == 0 ? {} : var.network.subnets

  file_system_id  = aws_efs_file_system.this[0].id
  subnet_id       = each.value
  security_groups = [aws_security_group.file_system[0].id]
}

resource "aws_efs_access_point" "this" {
  for_each = var.file_system == null ? {} : var.file_system.access_points

  file_system_id = aws_efs_file_system.this[0].id

  posix_user {
    uid = each.value.uid
    gid = each.value.gid
  }

  root_directory {
    path = each.value.path

    creation_info {
      owner_uid   = each.value.uid
      owner_gid   = each.value.gid
      permissions = "0770"
    }
  }

  tags = { Name = "${var.name}-${each.key}" }
}
