variable "region" {
  type        = string
  description = "AWS region, such as eu-central-1."

  validation {
    condition     = can(regex("^[a-z]{2}(-[a-z]+)+-[0-9]$", var.region))
    error_message = "Give a region, such as eu-central-1."
  }
}

variable "name" {
  type        = string
  default     = "lab"
  description = "Name of the grid: 2 to 16 lower-case letters, digits and -."
}

variable "image" {
  type        = string
  description = "Id of the machine image that packer/ made in this region."
}

variable "authority_file" {
  type        = string
  default     = "ca/ca.pem"
  description = "The grid's authority, as `millgrid cluster init-ca` made it. Its key stays with you."
}

variable "pools" {
  type = map(object({
    instance_types = list(string)
    max_size       = number
    spot           = optional(bool, false)
    metrics_mode   = optional(bool, false)
    sandbox        = optional(string, "auto")
    task_logs      = optional(bool, false)
  }))
  default = {
    cpu = { instance_types = ["m7i.xlarge", "m7a.xlarge", "m6i.xlarge", "m6a.xlarge"], max_size = 10, spot = true }
  }
  description = "Kinds of machines for tasks, by their names; modules/grid says what else can be said of them."
}
