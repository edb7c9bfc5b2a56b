# Boots machines without an image build: a stock image, and user data that installs a release from S3.

data "aws_region" "here" {}

locals {
  architecture = { amd64 = "x86_64", arm64 = "arm64" }[var.architecture]
  parameter = (var.gpu
    ? "/aws/service/deeplearning/ami/${local.architecture}/base-oss-nvidia-driver-gpu-amazon-linux-2023/latest/ami-id"
    : "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-6.1-${local.architecture}"
  )
}

data "aws_ssm_parameter" "newest" {
  count = var.base_image == null ? 1 : 0

  name = local.parameter
}

data "aws_ami" "base" {
  include_deprecated = true

  filter {
    name   = "image-id"
    values = [var.base_image == null ? nonsensitive(data.aws_ssm_parameter.newest[0].value) : var.base_image]
  }
}

# AWS publishes an image every few weeks. Machines keep theirs until the release changes, so that a replacement is what it replaces.
resource "terraform_data" "image" {
  triggers_replace = [var.release.sha256, coalesce(var.base_image, local.parameter)]
  input = {
    id          = data.aws_ami.base.id
    root_device = data.aws_ami.base.root_device_name
    root_gib = max(0, [
      for disk in data.aws_ami.base.block_device_mappings : tonumber(disk.ebs.volume_size) if disk.device_name == data.aws_ami.base.root_device_name
    ]...)
  }

  lifecycle {
    ignore_changes = [input]
  }
}
