# OpenTofu reads this file instead of existing-vpc.tftest.hcl, whose shared mocks would make `tofu init` fail.
