# The shortest way to a grid: docs/deploy/aws.md goes it step by step. Whoever wants more writes a root of her own around modules/grid, as
# examples/ do.

provider "aws" {
  region = var.region

  default_tags {
    tags = { "millgrid:grid" = var.name }
  }
}

module "grid" {
  source = "./modules/grid"

  name      = var.name
  image     = var.image
  authority = file(var.authority_file)
  pools     = var.pools
}
