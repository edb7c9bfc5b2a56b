# One address for all coordinators. It passes connections on as they are: who calls is between the caller and the coordinator.

locals {
  name           = var.public ? "${var.name}-public" : "${var.name}-grid"
  security_group = var.public ? "${var.name}-public-load-balancer" : "${var.name}-load-balancer"
  ports          = { calls = 7070, health = 8071 }
}

resource "aws_security_group" "this" {
  name        = local.security_group
  description = "Load balancer of Millgrid ${var.name}"
  vpc_id      = var.vpc_id

  tags = { Name = local.security_group }
}

resource "aws_vpc_security_group_ingress_rule" "clients" {
  for_each = toset(var.client_cidrs)

  security_group_id = aws_security_group.this.id
  description       = var.public ? "Clients" : "Workers and clients"
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = 7070
  to_port           = 7070

  tags = { Name = "${local.security_group}-clients-${each.key}" }
}

resource "aws_vpc_security_group_egress_rule" "coordinators" {
  for_each = local.ports

  security_group_id            = aws_security_group.this.id
  description                  = "To coordinators: ${each.key}"
  referenced_security_group_id = var.coordinators_security_group_id
  ip_protocol                  = "tcp"
  from_port                    = each.value
  to_port                      = each.value

  tags = { Name = "${local.security_group}-out-${each.key}" }
}

resource "aws_vpc_security_group_ingress_rule" "coordinators" {
  for_each = local.ports

  security_group_id            = var.coordinators_security_group_id
  description                  = "From the load balancer: ${each.key}"
  referenced_security_group_id = aws_security_group.this.id
  ip_protocol                  = "tcp"
  from_port                    = each.value
  to_port                      = each.value

  tags = { Name = "${local.security_group}-in-${each.key}" }
}

resource "aws_lb" "this" {
  # checkov:skip=CKV_AWS_91:A network load balancer logs accesses of TLS listeners alone, and TLS ends at the coordinators.
  # checkov:skip=CKV_AWS_150:Whoever wants it says `deletion_protection`. By default `terraform destroy` leaves nothing.
  name                             = local.name
  load_balancer_type               = "network"
  internal                         = !var.public
  subnets                          = var.subnet_ids
  security_groups                  = [aws_security_group.this.id]
  enable_cross_zone_load_balancing = true
  enable_deletion_protection       = var.deletion_protection
}

resource "aws_lb_target_group" "this" {
  name        = local.name
  vpc_id      = var.vpc_id
  target_type = "ip"
  protocol    = "TCP"
  port        = 7070

  # With the caller's address kept, a machine could not reach itself by way of the load balancer.
  # A header names the caller instead, in health checks too: coordinators need these subnets as `proxy_cidrs`.
  preserve_client_ip   = false
  proxy_protocol_v2    = true
  deregistration_delay = 60

  # A coordinator without a leader still has connections that go on as soon as there is one.
  connection_termination = false

  target_health_state {
    enable_unhealthy_connection_termination = false
  }

  health_check {
    protocol            = "HTTP"
    port                = "8071"
    path                = "/readyz"
    matcher             = "200"
    interval            = 5
    timeout             = 3
    healthy_threshold   = 2
    unhealthy_threshold = 2
  }
}

# The addresses are the slots' own, so that a machine that is replaced needn't be registered.
resource "aws_lb_target_group_attachment" "this" {
  for_each = var.targets

  target_group_arn = aws_lb_target_group.this.arn
  target_id        = each.value
  port             = 7070
}

resource "aws_lb_listener" "this" {
  load_balancer_arn        = aws_lb.this.arn
  protocol                 = "TCP"
  port                     = 7070
  tcp_idle_timeout_seconds = var.idle_seconds

  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.this.arn
  }
}
