# A Lambda function that submits a job, and a state machine that waits for the job's end (docs/deploy/aws.md).

data "aws_caller_identity" "me" {}
data "aws_partition" "this" {}

locals {
  function = "${var.name}-submit-job"
  machine  = "${var.name}-run-job"

  invoke = {
    Type     = "Task"
    Resource = aws_lambda_function.this.arn
    Next     = "Ended?"
    # About 40 minutes, which outlasts the replacement of a small grid's coordinator.
    Retry = [
      { ErrorEquals = ["Rejected"], MaxAttempts = 0 },
      { ErrorEquals = ["States.ALL"], IntervalSeconds = 5, BackoffRate = 2, MaxAttempts = 9 },
    ]
  }
}

resource "aws_security_group" "function" {
  name        = local.function
  description = "Lambda function of Millgrid ${var.name}"
  vpc_id      = var.vpc_id

  tags = { Name = local.function }

  # Lambda deletes its network interfaces with the function's role, so the role must outlast this group.
  depends_on = [aws_iam_role_policy_attachment.network]
}

resource "aws_vpc_security_group_egress_rule" "function" {
  for_each = { grid = 7070, s3 = 443 }

  security_group_id = aws_security_group.function.id
  description       = "To ${each.key}"
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "tcp"
  from_port         = each.value
  to_port           = each.value

  tags = { Name = "${local.function}-to-${each.key}" }
}

resource "aws_cloudwatch_log_group" "function" {
  name              = "/millgrid/${var.name}/function"
  retention_in_days = var.log_days
  kms_key_id        = var.kms_key_arn
}

resource "aws_s3_object" "code" {
  bucket         = var.release.bucket
  key            = "releases/function.zip"
  content_base64 = filebase64(var.function_zip)
}

resource "aws_lambda_function" "this" {
  # checkov:skip=CKV_AWS_50:The grid traces its jobs itself.
  # checkov:skip=CKV_AWS_115:A new account has no concurrency to reserve.
  # checkov:skip=CKV_AWS_116:It is invoked synchronously.
  # checkov:skip=CKV_AWS_173:Its variables hold no secret.
  # checkov:skip=CKV_AWS_272:Its code is one version of an object in the grid's bucket.
  function_name     = local.function
  description       = "Submits a job to Millgrid ${var.name}"
  role              = aws_iam_role.this["lambda"].arn
  runtime           = "python3.13"
  handler           = "handler.handler"
  architectures     = [{ amd64 = "x86_64", arm64 = "arm64" }[var.architecture]]
  memory_size       = 512
  timeout           = 900
  s3_bucket         = aws_s3_object.code.bucket
  s3_key            = aws_s3_object.code.key
  s3_object_version = aws_s3_object.code.version_id

  environment {
    variables = {
      GRID_ENDPOINT = var.endpoint
      GRID_CA       = var.authority
      GRID_RELEASE  = jsonencode({ Bucket = var.release.bucket, Key = var.release.key, VersionId = coalesce(var.release.version, "null") })
    }
  }

  logging_config {
    log_format = "Text"
    log_group  = aws_cloudwatch_log_group.function.name
  }

  vpc_config {
    subnet_ids         = var.subnet_ids
    security_group_ids = [aws_security_group.function.id]
  }

  depends_on = [aws_iam_role_policy.function]
}

resource "aws_sfn_state_machine" "this" {
  # checkov:skip=CKV_AWS_284:The grid traces its jobs itself.
  # checkov:skip=CKV_AWS_285:Step Functions keeps the history of a standard workflow for 90 days by itself.
  name     = local.machine
  role_arn = aws_iam_role.this["states"].arn
  definition = jsonencode({
    StartAt = "Submit"
    States = {
      Submit = merge(local.invoke, { Parameters = { "submit.$" = "$", "request_id.$" = "$$.Execution.Id", wait_seconds = 5 } })
      "Ended?" = {
        Type = "Choice"
        Choices = [
          { Variable = "$.ended", BooleanEquals = false, Next = "Pause" },
          { Variable = "$.state", StringEquals = "succeeded", Next = "Succeeded" },
        ]
        Default = "Failed"
      }
      Pause     = { Type = "Wait", SecondsPath = "$.pause_seconds", Next = "Poll" }
      Poll      = local.invoke
      Succeeded = { Type = "Succeed" }
      Failed    = { Type = "Fail", Error = "JobFailed", CausePath = "States.JsonToString($)" }
    }
  })

  depends_on = [aws_iam_role_policy.machine]
}
