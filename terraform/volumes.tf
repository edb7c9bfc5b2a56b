# Machines create their volumes, so Terraform doesn't know them. With `delete_volumes`, `apply` imports them, and `destroy` then deletes
# them with the provider's credentials.

data "aws_ebs_volumes" "leftover" {
  for_each = var.delete_volumes ? { coordinators = "millgrid:slot", scratch = "millgrid:pool" } : {}

  filter {
    name   = "tag:${each.value}"
    values = ["${var.name}/*"]
  }
}

locals {
  leftover_volumes = toset(flatten([for found in data.aws_ebs_volumes.leftover : found.ids]))
}

import {
  for_each = local.leftover_volumes

  to = aws_ebs_volume.leftover[each.value]
  id = each.value
}

resource "aws_ebs_volume" "leftover" {
  # checkov:skip=CKV_AWS_189:These are only imported.
  for_each = local.leftover_volumes

  # The provider requires these. Imported volumes keep their own.
  availability_zone = "${var.region}a"
  size              = 1
  encrypted         = true

  lifecycle {
    ignore_changes = all
  }
}
