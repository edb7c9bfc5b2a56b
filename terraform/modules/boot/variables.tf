variable "release" {
  type        = object({ bucket = string, key = string, version = string, sha256 = string })
  description = "The release: a tarball with `bin/` and `packer/`, as a version of an S3 object, and its SHA-256. The machines' role must be allowed to read it."
}

variable "architecture" {
  type        = string
  description = "Architecture of the release and the machines: amd64 or arm64."
}

variable "gpu" {
  type        = bool
  default     = false
  description = "Whether to use AWS's Deep Learning Base AMI, which has NVIDIA's driver."
}

variable "base_image" {
  type        = string
  default     = null
  description = "Id of your own Amazon Linux 2023 image, with the AWS CLI and without Millgrid; null: AWS's."
}

variable "packages" {
  type        = list(string)
  default     = []
  description = "More Amazon Linux packages to install."

  validation {
    condition     = alltrue([for package in var.packages : can(regex("^[A-Za-z0-9][A-Za-z0-9._+-]*$", package))])
    error_message = "Give package names, such as git."
  }
}

variable "pythons" {
  type        = list(string)
  default     = null
  description = "Python versions to install, together with uv; null: neither."

  validation {
    condition     = alltrue([for version in coalesce(var.pythons, []) : can(regex("^3[.][0-9]+$", version))])
    error_message = "Give Python versions as quoted text, such as \"3.10\"."
  }
}
