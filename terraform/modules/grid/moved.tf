moved {
  from = module.dns
  to   = module.dns[0]
}

moved {
  from = module.iam
  to   = module.iam[0]
}

moved {
  from = module.load_balancer
  to   = module.load_balancer[0]
}

moved {
  from = module.observability
  to   = module.observability[0]
}
