# OpenTofu reads this file instead of production.tftest.hcl, whose shared mocks would make `tofu init` fail.
