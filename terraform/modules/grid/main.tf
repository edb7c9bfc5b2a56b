# A whole grid: a network, three coordinators behind one address, and pools of workers.

data "aws_availability_zones" "here" {
  state = "available"

  filter {
    name   = "opt-in-status"
    values = ["opt-in-not-required"]
  }
}

data "aws_vpc" "existing" {
  count = var.existing_network == null ? 0 : 1

  id = var.existing_network.vpc_id
}

data "aws_subnet" "load_balancer" {
  for_each = var.existing_network == null ? {} : coalesce(var.existing_network.load_balancer_subnets, var.existing_network.subnets)

  id = each.value
}

locals {
  load_balancer_subnets = var.existing_network == null ? module.network[0].load_balancer_subnets : {
    for zone, subnet in data.aws_subnet.load_balancer : zone => { id = subnet.id, cidr_block = subnet.cidr_block }
  }

  domain = coalesce(var.dns.domain, "${var.name}.internal")
  # Coordinators take turns where a region has two zones.
  slots        = { for index in range(3) : "c${index + 1}" => element(local.zones, index) }
  zones        = var.existing_network == null ? coalesce(var.network.zones, slice(data.aws_availability_zones.here.names, 0, min(3, length(data.aws_availability_zones.here.names)))) : sort(keys(var.existing_network.subnets))
  vpc_id       = var.existing_network == null ? module.network[0].vpc_id : var.existing_network.vpc_id
  subnets      = var.existing_network == null ? module.network[0].subnets : var.existing_network.subnets
  vpc_cidr     = var.existing_network == null ? var.network.cidr : data.aws_vpc.existing[0].cidr_block
  client_cidrs = distinct(concat([local.vpc_cidr], var.client_cidrs))
  endpoint     = "https://grid.${local.domain}:7070"

  # The image's CloudWatch agent sends the machine's log, and is the OpenTelemetry collector for X-Ray. Without its file it isn't started.
  collector = "127.0.0.1:4318"
  agent = {
    for kind in ["coordinators", "workers"] : kind => merge(
      !var.logs.send ? {} : {
        logs = { logs_collected = { files = { collect_list = [{
          file_path       = "/var/log/messages"
          log_group_name  = "/millgrid/${var.name}/${kind}"
          log_stream_name = "{instance_id}"
        }] } } }
      },
      var.traces && kind == "coordinators" ? { traces = { traces_collected = { otlp = { http_endpoint = local.collector } } } } : {},
    )
  }
  agent_files = { for kind, config in local.agent : kind => length(config) == 0 ? {} : { "cloudwatch.json" = jsonencode(config) } }

  coordinator_config = merge(
    { cloudwatch_grid = var.name },
    var.event_bus_arn == null ? {} : { event_bus = var.event_bus_arn },
    var.traces ? { trace_endpoint = "http://${local.collector}/v1/traces" } : {},
    local.data_config,
    var.coordinators.config,
  )
  sharing = { for name, pool in var.pools : name => pool if var.shared_files != null && pool.shared_files }

  data = var.owner_folders == null ? null : merge(var.owner_folders, {
    write = concat(["${module.storage.bucket}/jobs/{owner}/"], var.owner_folders.write)
  })
  data_config = var.owner_folders == null ? {} : {
    data_read  = join(",", formatlist("s3://%s", local.data.read))
    data_write = join(",", formatlist("s3://%s", local.data.write))
    data_role  = module.iam.data_role
  }
}

module "network" {
  source = "../network"
  count  = var.existing_network == null ? 1 : 0

  name           = var.name
  cidr           = var.network.cidr
  zones          = local.zones
  nat            = var.network.nat
  flow_logs_days = var.network.flow_logs_days
  kms_key_arn    = module.storage.kms_key_arn
}

module "storage" {
  source = "../storage"

  name      = var.name
  keep_data = var.keep_data
  network   = { vpc_id = local.vpc_id, subnets = local.subnets }
  file_system = var.shared_files == null ? null : {
    backups       = var.shared_files.backups
    idle_days     = var.shared_files.idle_days
    access_points = { shared = { path = "/shared", uid = 1000, gid = 1000 } }
  }
}

module "iam" {
  source = "../iam"

  name                 = var.name
  slots                = keys(local.slots)
  bucket_arn           = module.storage.bucket_arn
  kms_key_arn          = module.storage.kms_key_arn
  data                 = local.data
  event_bus_arn        = var.event_bus_arn
  traces               = var.traces
  permissions_boundary = var.permissions_boundary
  pools = {
    for name, pool in var.pools : name => {
      # What jobs read and write, unless said otherwise, is in the grid's bucket.
      read         = var.owner_folders == null ? pool.read : []
      write        = var.owner_folders == null ? concat(["${module.storage.bucket}/jobs/"], pool.write) : []
      kms_key_arns = pool.kms_key_arns
      secrets      = pool.secrets
      metrics_mode = pool.metrics_mode
      own_volume   = pool.scratch_gib > 0
      task_logs    = pool.task_logs
      access_point = contains(keys(local.sharing), name) ? {
        file_system_arn = module.storage.file_system.arn
        arn             = module.storage.file_system.access_points["shared"].arn
      } : null
    }
  }
}

module "coordinators" {
  source = "../coordinators"

  name          = var.name
  vpc_id        = local.vpc_id
  image         = coalesce(var.coordinators.image, var.image)
  instance_type = var.coordinators.instance_type
  root          = var.coordinators.root
  volume        = var.coordinators.volume
  authority     = var.authority
  domain        = local.domain
  grid_prefix   = "s3://${module.storage.bucket}/grid/"
  worker_roles  = module.iam.worker_roles
  worker_labels = { for name, pool in var.pools : name => pool.labels }
  config        = local.coordinator_config
  files         = local.agent_files["coordinators"]
  client_cidrs  = local.client_cidrs
  proxy_cidrs   = [for zone in local.zones : local.load_balancer_subnets[zone].cidr_block]
  metrics_cidrs = var.coordinators.metrics_cidrs
  keep_volumes  = var.keep_data
  tags          = var.tags
  slots = {
    for slot, zone in local.slots : slot => {
      zone             = zone
      subnet_id        = local.subnets[zone]
      instance_profile = module.iam.coordinator_profiles[slot]
    }
  }
}

module "load_balancer" {
  source = "../load-balancer"

  name                           = var.name
  vpc_id                         = local.vpc_id
  subnet_ids                     = [for zone in local.zones : local.load_balancer_subnets[zone].id]
  targets                        = module.coordinators.addresses
  coordinators_security_group_id = module.coordinators.security_group_id
  client_cidrs                   = local.client_cidrs
  deletion_protection            = var.deletion_protection
}

module "dns" {
  source = "../dns"

  domain        = local.domain
  vpc_id        = local.vpc_id
  zone_id       = var.dns.zone_id
  load_balancer = { dns_name = module.load_balancer.dns_name, zone_id = module.load_balancer.zone_id }
  addresses     = module.coordinators.addresses
}

module "pool" {
  source   = "../pool"
  for_each = var.pools

  grid             = var.name
  name             = each.key
  vpc_id           = local.vpc_id
  vpc_cidr         = local.vpc_cidr
  subnets          = local.subnets
  image            = coalesce(each.value.image, var.image)
  instance_types   = each.value.instance_types
  spot             = each.value.spot
  metrics_mode     = each.value.metrics_mode
  max_size         = each.value.max_size
  instance_profile = module.iam.worker_profiles[each.key]
  endpoint         = local.endpoint
  authority        = var.authority
  root             = each.value.root
  scratch_gib      = each.value.scratch_gib
  config           = each.value.config
  files            = local.agent_files["workers"]
  outward_ports    = each.value.outward_ports
  tasks_use_role   = each.value.tasks_use_role
  sandbox          = each.value.sandbox
  task_log_group   = lookup(module.observability.task_log_groups, each.key, null)
  tags             = var.tags
  file_system = contains(keys(local.sharing), each.key) ? {
    id                = module.storage.file_system.id
    access_point      = module.storage.file_system.access_points["shared"].id
    security_group_id = module.storage.file_system.security_group_id
    mount             = var.shared_files.mount
  } : null
}

module "observability" {
  source = "../observability"

  name               = var.name
  kms_key_arn        = module.storage.kms_key_arn
  log_days           = var.logs.days
  emails             = var.emails
  alarms             = var.alarms
  task_log_pools     = [for name, pool in var.pools : name if pool.task_logs]
  coordinator_groups = module.coordinators.groups
  pool_groups        = { for name, pool in module.pool : name => pool.group }
  load_balancer = {
    arn_suffix              = module.load_balancer.arn_suffix
    target_group_arn_suffix = module.load_balancer.target_group_arn_suffix
  }
}

module "security" {
  source = "../security"

  name         = var.name
  kms_key_arn  = module.storage.kms_key_arn
  guard_duty   = var.watchmen.guard_duty
  config       = var.watchmen.config
  security_hub = var.watchmen.security_hub
  keep_data    = var.keep_data
}
