mock_provider "aws" {
  source = "../../tests/mocks"
}

variables {
  image          = "ami-0123456789abcdef0"
  authority_file = "../../tests/mocks/authority.txt"
  image_arm64    = "ami-0123456789abcdef1"
}

run "each_pool_has_a_group" {
  command = plan

  assert {
    condition     = alltrue([for pool in ["cpu", "arm", "steady", "disk", "memory"] : module.grid.groups[pool] == "lab-${pool}"])
    error_message = "The group of a pool is called GRID-POOL."
  }
}
