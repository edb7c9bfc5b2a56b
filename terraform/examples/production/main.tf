# For a group that lives on it: nothing hangs on one zone, data stay when the grid is destroyed, and somebody is told when something is wrong.

provider "aws" {
  region = "eu-central-1"

  default_tags {
    tags = { owner = "platform", "millgrid:grid" = "prod" }
  }
}

variable "image" {
  type        = string
  description = "Id of the image that packer/ made."
}

variable "authority_file" {
  type        = string
  description = "The grid's ca.pem."
}

variable "emails" {
  type        = set(string)
  description = "Who is written to when something is wrong."
}

variable "event_bus_arn" {
  type        = string
  default     = null
  description = "The bus of EventBridge that gets the ends of jobs."
}

module "grid" {
  source = "../../modules/grid"

  name                = "prod"
  image               = var.image
  authority           = file(var.authority_file)
  network             = { cidr = "10.40.0.0/16", nat = "each", flow_logs_days = 365 }
  client_cidrs        = ["10.0.0.0/12"]
  shared_files        = {}
  emails              = var.emails
  event_bus_arn       = var.event_bus_arn
  traces              = true
  watchmen            = { guard_duty = true, config = true, security_hub = true }
  keep_data           = true
  deletion_protection = true
  tags                = { owner = "platform", "millgrid:grid" = "prod" }

  coordinators = {
    instance_type = "m7i.large"
    volume        = { gib = 100, iops = 6000, throughput = 250 }
    config = {
      oidc_issuer    = "https://sso.example.org/realms/main"
      oidc_client_id = "millgrid"
    }
  }

  owner_folders = {
    read  = ["example-reference-data/"]
    write = ["example-results/{queue}/"]
  }

  pools = {
    cpu = {
      instance_types = ["m7i.4xlarge", "m7a.4xlarge", "m6i.4xlarge", "m6a.4xlarge"]
      max_size       = 200
      spot           = true
      sandbox        = "required"
      task_logs      = true
      labels         = { data = "clinical" }
    }
  }
}

output "endpoint" {
  description = "The URL of the grid."
  value       = module.grid.endpoint
}
