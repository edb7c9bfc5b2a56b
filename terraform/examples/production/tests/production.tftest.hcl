mock_provider "aws" {
  source = "../../tests/mocks"
}

variables {
  image          = "ami-0123456789abcdef0"
  authority_file = "../../tests/mocks/authority.txt"
  emails         = ["ops@example.org"]
}

run "it_needs_no_event_bus_and_has_shared_files" {
  command = plan

  assert {
    condition     = keys(module.grid.file_system.access_points) == ["shared"]
    error_message = "Workers share a file system by one access point."
  }
}
