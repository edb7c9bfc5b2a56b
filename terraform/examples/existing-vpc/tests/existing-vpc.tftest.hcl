mock_provider "aws" {
  source = "../../tests/mocks"
}

variables {
  image          = "ami-0123456789abcdef0"
  authority_file = "../../tests/mocks/authority.txt"
  vpc_id         = "vpc-0123456789abcdef0"
  subnets        = { eu-central-1a = "subnet-01", eu-central-1b = "subnet-02" }
  zone_id        = "Z0123456789"
}

run "network_and_domain_are_the_given_ones" {
  command = plan

  assert {
    condition     = module.grid.vpc_id == var.vpc_id && module.grid.hosts.c3 == "c3.batch.example.org,grid.batch.example.org"
    error_message = "No VPC is made, and two zones still hold three coordinators."
  }
}
