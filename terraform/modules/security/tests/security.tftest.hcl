mock_provider "aws" {
  source = "../../tests/mocks"
}

variables {
  name        = "lab"
  kms_key_arn = "arn:aws:kms:eu-central-1:123456789012:key/1"
}

run "nothing_is_watched_unasked" {
  command = plan

  assert {
    condition     = length(aws_guardduty_detector.this) + length(aws_config_configuration_recorder.this) + length(aws_securityhub_account.this) == 0
    error_message = "An account may have them already."
  }
}

run "config_writes_to_a_closed_bucket" {
  command = plan

  variables {
    config = true
  }

  assert {
    condition     = aws_s3_bucket_public_access_block.config[0].restrict_public_buckets && aws_config_configuration_recorder_status.this[0].is_enabled
    error_message = "Records are kept where nobody else sees them."
  }
}
