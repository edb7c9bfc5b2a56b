variable "name" {
  type        = string
  description = "Name of the grid."
}

variable "vpc_id" {
  type        = string
  description = "Where it is."
}

variable "subnet_ids" {
  type        = list(string)
  description = "One subnet for each zone."
}

variable "targets" {
  type        = map(string)
  description = "The private address of each coordinator, by its name."
}

variable "coordinators_security_group_id" {
  type        = string
  description = "The coordinators' security group, which lets the load balancer in."
}

variable "client_cidrs" {
  type        = list(string)
  description = "Who reaches the grid at 7070."

  validation {
    condition     = length(var.client_cidrs) > 0 && (var.public || !contains(var.client_cidrs, "0.0.0.0/0"))
    error_message = "Name your networks: the grid isn't for everybody."
  }
}

variable "idle_seconds" {
  type        = number
  default     = 350
  description = "How long a connection may be silent. The grid's own say something every ten seconds."

  validation {
    condition     = var.idle_seconds >= 60 && var.idle_seconds <= 6000
    error_message = "Give 60 to 6000 seconds."
  }
}

variable "deletion_protection" {
  type        = bool
  default     = false
  description = "Whether AWS refuses to delete it, until this is false again."
}

variable "public" {
  type        = bool
  default     = false
  description = "Whether it has public addresses. Its subnets then need a route to an internet gateway."
}
