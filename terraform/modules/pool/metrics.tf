# Metrics mode: the grid publishes how many machines it needs, in percent of those that it has, and AWS starts them.

resource "aws_autoscaling_policy" "reservation" {
  count = var.metrics_mode ? 1 : 0

  name                      = "reservation"
  autoscaling_group_name    = aws_autoscaling_group.this.name
  policy_type               = "TargetTrackingScaling"
  estimated_instance_warmup = 60

  target_tracking_configuration {
    target_value = 100
    # Only the grid knows which machines have no tasks.
    disable_scale_in = true

    customized_metric_specification {
      namespace   = "Millgrid/Pools"
      metric_name = "CapacityReservation"
      statistic   = "Average"
      period      = 10

      metric_dimension {
        name  = "AutoScalingGroupName"
        value = aws_autoscaling_group.this.name
      }
    }
  }
}
