# Machines of several kinds. A group holds one shape each, so that the grid knows what fits on a machine before there is one.

provider "aws" {
  region = "eu-central-1"
}

variable "image" {
  type        = string
  description = "Id of the image that packer/ made for amd64."
}

variable "image_arm64" {
  type        = string
  description = "Id of the one for arm64."
}

variable "authority_file" {
  type        = string
  description = "The grid's ca.pem."
}

module "grid" {
  source = "../../modules/grid"

  name         = "lab"
  image        = var.image
  authority    = file(var.authority_file)
  shared_files = { mount = "/shared" }

  pools = {
    # Whatever may be interrupted.
    cpu = { instance_types = ["m7i.2xlarge", "m7a.2xlarge", "m6i.2xlarge", "m6a.2xlarge"], max_size = 50, spot = true }

    # The same on Graviton, from an image of its own.
    arm = { instance_types = ["m7g.2xlarge", "m6g.2xlarge"], max_size = 50, spot = true, image = var.image_arm64 }

    # Tasks of days, which nothing interrupts. Without the sandbox, debuggers and profilers work here.
    steady = { instance_types = ["m7i.2xlarge"], max_size = 5, labels = { interrupted = "never" }, sandbox = "off" }

    # Large files for a while: types with instance stores need no volume.
    disk = { instance_types = ["i4i.2xlarge", "i3en.2xlarge"], max_size = 10, spot = true }

    # Much memory, and a volume for what doesn't fit into it.
    memory = { instance_types = ["r7i.4xlarge", "r7a.4xlarge"], max_size = 5, scratch_gib = 500 }

    # Multi-node jobs, on machines that are close to each other.
    mpi = { instance_types = ["c6in.32xlarge"], max_size = 8, placement_group = true }
  }
}

output "endpoint" {
  description = "The URL of the grid."
  value       = module.grid.endpoint
}
