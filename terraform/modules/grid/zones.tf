# The grid's zones, and the instance types that AWS offers in them.

# Impaired zones count too: an outage must not change the choice.
data "aws_availability_zones" "here" {
  exclude_zone_ids = var.network.exclude_zone_ids

  filter {
    name   = "opt-in-status"
    values = ["opt-in-not-required"]
  }
}

data "aws_ec2_instance_type_offerings" "coordinators" {
  count = local.networks

  location_type = "availability-zone"

  filter {
    name   = "instance-type"
    values = [local.coordinator_type]
  }

  lifecycle {
    postcondition {
      condition = (local.given_zones == null
        ? length(setintersection(data.aws_availability_zones.here.names, self.locations)) >= 2
        : alltrue([for index in range(local.coordinator_count) : contains(self.locations, element(local.given_zones, index))])
      )
      error_message = "AWS offers ${local.coordinator_type} ${length(self.locations) == 0 ? "nowhere in this region" : "only in ${join(", ", sort(self.locations))}"}. Choose another instance type for the coordinators, or for a new grid other zones."
    }
  }
}

data "aws_ec2_instance_type_offerings" "pool" {
  for_each = { for name, pool in var.pools : name => pool if !var.data_only && !contains(keys(local.container_pools), name) }

  location_type = "availability-zone"

  filter {
    name   = "instance-type"
    values = each.value.instance_types
  }

  lifecycle {
    postcondition {
      condition     = each.value.if_offered || length(setintersection(coalescelist(each.value.zone[*], local.zones), self.locations)) > 0
      error_message = "AWS offers no instance type of the pool ${each.key} (${join(", ", each.value.instance_types)}) in ${join(", ", coalescelist(each.value.zone[*], local.zones))}. Choose other types${length(self.locations) == 0 ? "" : ", or one of these zones: ${join(", ", toset(self.locations))}"}."
    }
  }
}

locals {
  given_zones = local.own_network ? var.network.zones : sort(keys(var.existing_network.subnets))
  suitable_zones = [
    for zone in data.aws_availability_zones.here.names : zone
    if alltrue([for offered in data.aws_ec2_instance_type_offerings.coordinators : contains(offered.locations, zone)])
  ]
  zones = coalesce(local.given_zones, slice(local.suitable_zones, 0, min(3, length(local.suitable_zones))))

  # `instance_types` and `locations` are the two columns of one table.
  types_in_zones = {
    for name, offered in data.aws_ec2_instance_type_offerings.pool : name => [
      for row, type in offered.instance_types : type if contains(coalescelist(var.pools[name].zone[*], local.zones), offered.locations[row])
    ]
  }
  pool_types = {
    for name, offered in data.aws_ec2_instance_type_offerings.pool : name => (var.plain_groups
      ? try([[for type in var.pools[name].instance_types : type if contains(local.types_in_zones[name], type)][0]], [])
      : [for type in var.pools[name].instance_types : type if contains(offered.instance_types, type)]
    )
  }
  offering_zones = {
    for name, offered in data.aws_ec2_instance_type_offerings.pool : name => [
      for row, type in offered.instance_types : offered.locations[row] if contains(local.pool_types[name], type)
    ]
  }
  pools = {
    for name, offered in data.aws_ec2_instance_type_offerings.pool : name => merge(var.pools[name], {
      instance_types = local.pool_types[name]
      spot           = var.pools[name].spot && !var.plain_groups
      zones          = [for zone in local.zones : zone if contains(local.offering_zones[name], zone)]
    }) if length(setintersection(coalescelist(var.pools[name].zone[*], local.zones), local.offering_zones[name])) > 0
  }
}

# Machines create the coordinators' volumes, so no plan shows that a change of size or zones leaves them behind.
data "aws_ebs_volumes" "in_place" {
  for_each = { for slot, zone in local.slots : slot => zone if !var.data_only }

  tags = { "millgrid:slot" = "${var.name}/${each.key}" }

  filter {
    name   = "availability-zone"
    values = [each.value]
  }
}

data "aws_ebs_volumes" "coordinators" {
  count = local.running

  filter {
    name   = "tag:millgrid:slot"
    values = ["${var.name}/*"]
  }

  lifecycle {
    postcondition {
      condition     = length(self.ids) == 0 || 2 * length(flatten(values(data.aws_ebs_volumes.in_place)[*].ids)) > length(self.ids)
      error_message = "With this size and the zones ${join(", ", local.zones)}, the coordinators would lose their quorum, because they would no longer use ${join(", ", setsubtract(self.ids, flatten(values(data.aws_ebs_volumes.in_place)[*].ids)))}. Keep the grid's size, and name its zones in their original order. If those volumes are obsolete, remove their tag millgrid:slot."
    }
  }
}
