variable "name" {
  type        = string
  description = "Name of the grid, such as lab. Names of everything begin with it, and its machines' secrets are parameters below `/NAME/`."

  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{0,14}[a-z0-9]$", var.name)) && !can(regex("^(aws|ssm)", var.name))
    error_message = "Give 2 to 16 lower-case letters, digits and -, not beginning with aws or ssm, which are Amazon's."
  }
}

variable "image" {
  type        = string
  description = "Id of the machine image that packer/ makes."

  validation {
    condition     = can(regex("^ami-[0-9a-f]{8,17}$", var.image))
    error_message = "Give the id of an image, such as ami-0123456789abcdef0."
  }
}

variable "authority" {
  type        = string
  description = "The grid's authority: the text of `ca.pem`, as `millgrid cluster init-ca` makes it. Never its key."

  validation {
    condition     = strcontains(var.authority, "BEGIN CERTIFICATE") && !strcontains(var.authority, "PRIVATE KEY")
    error_message = "Give the text of ca.pem, which is public; the key stays with you."
  }
}

variable "pools" {
  type = map(object({
    instance_types = list(string)
    max_size       = number
    spot           = optional(bool, false)
    metrics_mode   = optional(bool, false)
    image          = optional(string)
    root           = optional(object({ device = optional(string, "/dev/xvda"), gib = optional(number, 100) }), {})
    scratch_gib    = optional(number, 0)
    labels         = optional(map(string), {})
    config         = optional(map(string), {})
    outward_ports  = optional(set(number), [80, 443])
    tasks_use_role = optional(bool, false)
    sandbox        = optional(string, "auto")
    task_logs      = optional(bool, false)
    read           = optional(list(string), [])
    write          = optional(list(string), [])
    kms_key_arns   = optional(list(string), [])
    secrets        = optional(list(string), [])
    shared_files   = optional(bool, true)
  }))
  description = <<-TEXT
    Kinds of machines for tasks, by their names. `instance_types` of one shape; `max_size`, the most machines; `spot`, for about a third of the
    price; `read` and `write`, folders of S3 beside the grid's own bucket, as BUCKET/PREFIX/, with the keys of these buckets; `secrets`,
    parameters that jobs may have; `sandbox`, as auto, required or off; `task_logs`, for a copy of what tasks write in CloudWatch Logs;
    `labels` of its workers. modules/pool says more of the others.
  TEXT

  validation {
    condition     = alltrue([for name in keys(var.pools) : can(regex("^[a-z][a-z0-9-]{0,30}$", name)) && !can(regex("^c[0-9]$", name))])
    error_message = "Name a pool by lower-case letters, digits and -, and not c1 to c9, as coordinators are called."
  }
}

variable "owner_folders" {
  type        = object({ read = optional(list(string), []), write = optional(list(string), []), kms_key_arns = optional(list(string), []) })
  default     = null
  description = <<-TEXT
    Keeps the data of users apart (docs/deploy/authorization.md). Jobs then reach `jobs/{owner}/` in the grid's bucket and these folders, written as
    BUCKET/PREFIX/ with `{owner}` or `{queue}`, by credentials of their owner. `read` and `write` of pools no longer count. Null: all users
    share what a pool reaches.
  TEXT

  validation {
    condition = alltrue([
      for folder in try(concat(var.owner_folders.read, var.owner_folders.write), []) :
      can(regex("^[a-z0-9][a-z0-9.-]{2,62}/(([A-Za-z0-9_.=@-]+|[{]owner[}]|[{]queue[}])/)*$", folder))
    ])
    error_message = "Write folders as BUCKET/PREFIX/, with a slash at the end; {owner} and {queue} are whole parts of the prefix."
  }
}

variable "network" {
  type = object({
    cidr           = optional(string, "10.20.0.0/16")
    zones          = optional(list(string))
    nat            = optional(string, "one")
    flow_logs_days = optional(number, 0)
  })
  default     = {}
  description = "The VPC that is made: its addresses, its zones (the region's first three), `one` NAT gateway or one for `each` zone, and for how long its connections are logged."
}

variable "existing_network" {
  type        = object({ vpc_id = string, subnets = map(string), load_balancer_subnets = optional(map(string)) })
  default     = null
  description = "A VPC of yours in place of a new one, with a subnet for each of two or three zones. From these AWS has to be reached, over NAT or endpoints. Give the load balancer subnets of its own in the same zones: a machine that shares them can choose the address that audit and bounds see."

  validation {
    condition     = var.existing_network == null ? true : length(var.existing_network.subnets) >= 2 && length(var.existing_network.subnets) <= 3
    error_message = "Give the subnets of two or three zones, each by the name of its zone."
  }
}

variable "client_cidrs" {
  type        = list(string)
  default     = []
  description = "Networks whose people and programs reach the grid, beside the VPC itself: your office's, by VPN."

  validation {
    condition     = alltrue([for cidr in var.client_cidrs : can(cidrnetmask(cidr))])
    error_message = "Give blocks of IPv4 addresses, such as 10.0.0.0/12."
  }
}

variable "dns" {
  type        = object({ domain = optional(string), zone_id = optional(string) })
  default     = {}
  description = "The grid is `grid.DOMAIN`. Without a domain it is NAME.internal; without a zone of yours a private one is made."
}

variable "coordinators" {
  type = object({
    instance_type = optional(string, "t3.medium")
    image         = optional(string)
    root          = optional(object({ device = optional(string, "/dev/xvda"), gib = optional(number, 16) }), {})
    volume = optional(object({
      gib        = optional(number, 50)
      type       = optional(string, "gp3")
      iops       = optional(number)
      throughput = optional(number)
      kms_key    = optional(string)
    }), {})
    config        = optional(map(string), {})
    metrics_cidrs = optional(list(string), [])
  })
  default     = {}
  description = "The three coordinators: type, volume, more of their configuration. modules/coordinators says what each is."
}

variable "shared_files" {
  type        = object({ backups = optional(bool, true), idle_days = optional(number, 30), mount = optional(string, "/efs") })
  default     = null
  description = "A file system that all workers see, and where; null: none."
}

variable "event_bus_arn" {
  type        = string
  default     = null
  description = "The bus of EventBridge that gets an event when a job ends (docs/operate/events.md); null: none."

  validation {
    condition     = var.event_bus_arn == null || can(regex("^arn:[a-z-]+:events:[a-z0-9-]+:[0-9]{12}:event-bus/[A-Za-z0-9._/-]+$", var.event_bus_arn))
    error_message = "Write it as arn:aws:events:REGION:ACCOUNT:event-bus/NAME."
  }
}

variable "traces" {
  type        = bool
  default     = false
  description = "Whether X-Ray gets a trace of each job (docs/operate/events.md). The image needs its CloudWatch agent for that."
}

variable "alarms" {
  type = object({
    waiting_hours      = optional(number)
    disk_free_gib      = optional(number)
    certificate_days   = optional(number)
    pool_stuck_minutes = optional(number)
    backup_age_minutes = optional(number)
  })
  default     = {}
  description = "Thresholds of alarms. modules/observability says what each is, and has the defaults."
}

variable "emails" {
  type        = set(string)
  default     = []
  description = "Who is written to when something is wrong. Each has to confirm once."
}

variable "logs" {
  type        = object({ send = optional(bool, true), days = optional(number, 365) })
  default     = {}
  description = "Whether machines send their logs to CloudWatch, and for how many days those are kept there."
}

variable "watchmen" {
  type        = object({ guard_duty = optional(bool, false), config = optional(bool, false), security_hub = optional(bool, false) })
  default     = {}
  description = "AWS's GuardDuty, Config and Security Hub, for an account that has none yet."
}

variable "keep_data" {
  type        = bool
  default     = false
  description = "Whether the bucket with its key, shared files and the coordinators' volumes stay when the rest is destroyed."
}

variable "deletion_protection" {
  type        = bool
  default     = false
  description = "Whether AWS refuses to delete the load balancer, and `terraform destroy` with it."
}

variable "permissions_boundary" {
  type        = string
  default     = null
  description = "ARN of a policy that bounds all roles, where your account asks for one."
}

variable "tags" {
  type        = map(string)
  default     = {}
  description = "Tags of machines and their disks. Everything else has those of your provider (`default_tags`)."
}
