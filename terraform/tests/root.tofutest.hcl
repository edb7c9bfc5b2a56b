# OpenTofu reads this file instead of root.tftest.hcl, whose shared mocks would make `tofu init` fail.
