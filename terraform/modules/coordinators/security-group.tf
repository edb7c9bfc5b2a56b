resource "aws_security_group" "this" {
  count = var.data_only ? 0 : 1

  name        = "${var.name}-coordinators"
  description = "Coordinators of Millgrid ${var.name}"
  vpc_id      = var.vpc_id

  tags = { Name = "${var.name}-coordinators" }
}

locals {
  # Among themselves: 7170, and 7070 where one that begins asks for the grid.
  own_ports = var.data_only ? {} : { peers = 7170, joining = 7070 }
}

resource "aws_vpc_security_group_ingress_rule" "own" {
  for_each = local.own_ports

  security_group_id            = aws_security_group.this[0].id
  description                  = "From the other coordinators: ${each.key}"
  referenced_security_group_id = aws_security_group.this[0].id
  ip_protocol                  = "tcp"
  from_port                    = each.value
  to_port                      = each.value

  tags = { Name = "${var.name}-coordinators-from-${each.key}" }
}

resource "aws_vpc_security_group_egress_rule" "own" {
  for_each = local.own_ports

  security_group_id            = aws_security_group.this[0].id
  description                  = "To the other coordinators: ${each.key}"
  referenced_security_group_id = aws_security_group.this[0].id
  ip_protocol                  = "tcp"
  from_port                    = each.value
  to_port                      = each.value

  tags = { Name = "${var.name}-coordinators-to-${each.key}" }
}

resource "aws_vpc_security_group_ingress_rule" "clients" {
  for_each = var.data_only ? [] : toset(var.client_cidrs)

  security_group_id = aws_security_group.this[0].id
  description       = "Workers and clients"
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = 7070
  to_port           = 7070

  tags = { Name = "${var.name}-coordinators-clients-${each.key}" }
}

resource "aws_vpc_security_group_ingress_rule" "metrics" {
  for_each = var.data_only ? [] : toset(var.metrics_cidrs)

  security_group_id = aws_security_group.this[0].id
  description       = "Metrics"
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = 8070
  to_port           = 8070

  tags = { Name = "${var.name}-coordinators-metrics-${each.key}" }
}

resource "aws_vpc_security_group_egress_rule" "services" {
  count = var.data_only ? 0 : 1

  security_group_id = aws_security_group.this[0].id
  description       = "AWS, and the provider of identities"
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "tcp"
  from_port         = 443
  to_port           = 443

  tags = { Name = "${var.name}-coordinators-services" }
}

moved {
  from = aws_security_group.this
  to   = aws_security_group.this[0]
}

moved {
  from = aws_vpc_security_group_egress_rule.services
  to   = aws_vpc_security_group_egress_rule.services[0]
}
