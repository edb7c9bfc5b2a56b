# A VPC. Machines reach the internet through NAT or with public addresses, and S3 through an endpoint that costs nothing.

locals {
  zones = { for index, zone in var.zones : zone => index }
  nats  = { each = local.zones, one = { (var.zones[0]) = 0 }, none = {} }[var.nat]
}

data "aws_region" "here" {}

resource "aws_vpc" "this" {
  # checkov:skip=CKV2_AWS_11:Its connections are logged with `flow_logs_days`, for those who read that: it costs by the connection.
  cidr_block           = var.cidr
  enable_dns_support   = true
  enable_dns_hostnames = true

  tags = { Name = var.name }
}

# Whatever is started without a security group of its own reaches nothing and is reached by nobody.
resource "aws_default_security_group" "closed" {
  vpc_id = aws_vpc.this.id

  tags = { Name = "${var.name}-closed" }
}

resource "aws_subnet" "machines" {
  for_each = local.zones

  vpc_id                  = aws_vpc.this.id
  availability_zone       = each.key
  cidr_block              = cidrsubnet(var.cidr, 2, each.value)
  map_public_ip_on_launch = false

  tags = { Name = "${var.name}-machines-${each.key}" }
}

resource "aws_subnet" "outward" {
  for_each = local.zones

  vpc_id                  = aws_vpc.this.id
  availability_zone       = each.key
  cidr_block              = cidrsubnet(cidrsubnet(var.cidr, 2, 3), 2, each.value)
  map_public_ip_on_launch = false

  tags = { Name = "${var.name}-outward-${each.key}" }
}

# Coordinators believe what comes from here about a caller's address, so no machine may be in these subnets.
# They exist even without a load balancer, so that adding one later changes no coordinator.
resource "aws_subnet" "load_balancer" {
  for_each = local.zones

  vpc_id                  = aws_vpc.this.id
  availability_zone       = each.key
  cidr_block              = cidrsubnet(cidrsubnet(var.cidr, 4, 15), 2, each.value)
  map_public_ip_on_launch = false

  tags = { Name = "${var.name}-load-balancer-${each.key}" }
}

# The same holds for the public load balancer. Its subnets always exist, so that adding it needs no new coordinators.
resource "aws_subnet" "public_load_balancer" {
  for_each = local.zones

  vpc_id                  = aws_vpc.this.id
  availability_zone       = each.key
  cidr_block              = cidrsubnet(cidrsubnet(var.cidr, 6, 63), 2, each.value)
  map_public_ip_on_launch = false

  tags = { Name = "${var.name}-public-load-balancer-${each.key}" }
}

resource "aws_internet_gateway" "this" {
  vpc_id = aws_vpc.this.id

  tags = { Name = var.name }
}

resource "aws_eip" "nat" {
  for_each = local.nats

  domain = "vpc"

  tags = { Name = "${var.name}-nat-${each.key}" }
}

resource "aws_nat_gateway" "this" {
  for_each = local.nats

  allocation_id = aws_eip.nat[each.key].id
  subnet_id     = aws_subnet.outward[each.key].id

  tags = { Name = "${var.name}-${each.key}" }

  depends_on = [aws_internet_gateway.this]
}

resource "aws_route_table" "outward" {
  vpc_id = aws_vpc.this.id

  route {
    cidr_block = "0.0.0.0/0"
    gateway_id = aws_internet_gateway.this.id
  }

  tags = { Name = "${var.name}-outward" }
}

resource "aws_route_table_association" "outward" {
  for_each = local.zones

  subnet_id      = aws_subnet.outward[each.key].id
  route_table_id = aws_route_table.outward.id
}

resource "aws_route_table_association" "public_load_balancer" {
  for_each = local.zones

  subnet_id      = aws_subnet.public_load_balancer[each.key].id
  route_table_id = aws_route_table.outward.id
}

resource "aws_route_table" "machines" {
  for_each = local.zones

  vpc_id = aws_vpc.this.id

  route {
    cidr_block     = "0.0.0.0/0"
    gateway_id     = var.nat == "none" ? aws_internet_gateway.this.id : null
    nat_gateway_id = var.nat == "none" ? null : aws_nat_gateway.this[var.nat == "each" ? each.key : var.zones[0]].id
  }

  tags = { Name = "${var.name}-machines-${each.key}" }
}

resource "aws_route_table_association" "machines" {
  for_each = local.zones

  subnet_id      = aws_subnet.machines[each.key].id
  route_table_id = aws_route_table.machines[each.key].id
}

# A route to the clients' networks serves machines and load balancer alike.
resource "aws_route_table_association" "load_balancer" {
  for_each = local.zones

  subnet_id      = aws_subnet.load_balancer[each.key].id
  route_table_id = aws_route_table.machines[each.key].id
}

resource "aws_vpc_endpoint" "s3" {
  vpc_id            = aws_vpc.this.id
  service_name      = "com.amazonaws.${data.aws_region.here.region}.s3"
  vpc_endpoint_type = "Gateway"
  route_table_ids   = [for table in aws_route_table.machines : table.id]

  tags = { Name = "${var.name}-s3" }
}
