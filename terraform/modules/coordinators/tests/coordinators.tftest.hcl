mock_provider "aws" {
  mock_data "aws_region" {
    defaults = { region = "eu-central-1" }
  }
}

variables {
  name         = "lab"
  vpc_id       = "vpc-1"
  image        = "ami-0123456789abcdef0"
  authority    = "-----BEGIN CERTIFICATE-----"
  domain       = "lab.internal"
  grid_prefix  = "s3://lab/grid/"
  client_cidrs = ["10.20.0.0/16"]
  proxy_cidrs  = ["10.20.240.0/22"]
  worker_roles = { cpu = "arn:aws:iam::123456789012:role/lab-worker-cpu" }
  slots = {
    c1 = { zone = "eu-central-1a", subnet_id = "subnet-1", instance_profile = "lab-coordinator-c1" }
    c2 = { zone = "eu-central-1b", subnet_id = "subnet-2", instance_profile = "lab-coordinator-c2" }
    c3 = { zone = "eu-central-1c", subnet_id = "subnet-3", instance_profile = "lab-coordinator-c3" }
  }
}

run "each_slot_has_one_machine_in_its_zone" {
  command = plan

  assert {
    condition     = alltrue([for slot, group in aws_autoscaling_group.slot : group.desired_capacity == 1 && group.max_size == 1 && group.availability_zones == toset([var.slots[slot].zone])])
    error_message = "One group of one in each zone."
  }

  assert {
    condition     = alltrue([for group in aws_autoscaling_group.slot : group.wait_for_capacity_timeout != "0"])
    error_message = "A failed launch fails the apply."
  }

  assert {
    condition     = alltrue([for group in aws_autoscaling_group.slot : group.health_check_type == "EC2" && group.instance_maintenance_policy[0].max_healthy_percentage == 100])
    error_message = "No machine ends by the load balancer's opinion, and a new one starts when the former is gone."
  }
}

run "machines_are_closed" {
  command = plan

  assert {
    condition     = alltrue([for template in aws_launch_template.slot : template.metadata_options[0].http_tokens == "required" && template.metadata_options[0].http_put_response_hop_limit == 1])
    error_message = "Metadata are for the machine itself, by version 2 alone."
  }

  assert {
    condition     = alltrue([for template in aws_launch_template.slot : tobool(template.block_device_mappings[0].ebs[0].encrypted)])
    error_message = "The root disk is encrypted."
  }

  assert {
    condition     = alltrue([for rule in aws_vpc_security_group_ingress_rule.clients : rule.from_port == 7070 && rule.to_port == 7070 && rule.cidr_ipv4 != "0.0.0.0/0"])
    error_message = "Clients reach one port, from networks that were named."
  }
}

run "a_key_is_no_authority" {
  command = plan

  variables {
    authority = "-----BEGIN CERTIFICATE----- -----BEGIN PRIVATE KEY-----"
    slots     = { c1 = { zone = "a", subnet_id = "s", instance_profile = "p" }, c2 = { zone = "b", subnet_id = "s", instance_profile = "p" } }
  }

  expect_failures = [var.authority, var.slots]
}
