mock_provider "aws" {
  source = "../../tests/mocks"
}

variables {
  image     = "ami-0123456789abcdef0"
  authority = "-----BEGIN CERTIFICATE-----"
  name      = "lab"
  pools     = { cpu = { instance_types = ["m7i.large"], max_size = 1 } }
  logs      = { send = false }
  traces    = true
}

run "traces_alone_start_the_agent_on_coordinators_alone" {
  command = plan

  assert {
    condition     = keys(jsondecode(local.agent_files.coordinators["cloudwatch.json"])) == ["traces"] && length(local.agent_files.workers) == 0
    error_message = "The agent runs only where it has something to send."
  }
}

run "efa_needs_a_type_that_has_it" {
  command = plan

  variables {
    pools = { mpi = { instance_types = ["m7i.large"], max_size = 4, efa = true } }
  }

  expect_failures = [data.aws_ec2_instance_type.this["m7i.large"]]
}

run "wrong_input_is_refused" {
  command = plan

  variables {
    release = "missing.tar.gz"
    allow   = ["203.0.113.7"]
    pools   = { cpu = { instance_types = ["m7i.large"], max_size = 1, min_size = 2 } }
  }

  expect_failures = [var.release, var.allow, var.pools]
}
