mock_provider "aws" {
  source = "../../tests/mocks"
}

variables {
  image          = "ami-0123456789abcdef0"
  authority_file = "../../tests/mocks/authority.txt"
}

run "the_least_grid_is_replicated" {
  command = plan

  assert {
    condition     = keys(module.grid.groups) == ["c1", "c2", "c3", "cpu"] && module.grid.file_system == null
    error_message = "It has three coordinators, one pool, and no shared files to pay for."
  }
}
