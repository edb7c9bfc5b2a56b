# OpenTofu reads this file instead of several-pools.tftest.hcl, whose shared mocks would make `tofu init` fail.
