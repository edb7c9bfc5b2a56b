# OpenTofu reads this file instead of minimal.tftest.hcl, whose shared mocks would make `tofu init` fail.
