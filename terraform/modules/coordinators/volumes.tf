# The volumes are the machines' work, so terraform doesn't know them. When the grid goes, they go last: the groups depend on this.
resource "terraform_data" "volumes" {
  input = {
    account = data.aws_caller_identity.me.account_id
    keep    = var.keep_volumes
    region  = data.aws_region.here.region
    slots   = join(",", [for slot in sort(keys(var.slots)) : "${var.name}/${slot}"])
  }

  provisioner "local-exec" {
    when    = destroy
    command = self.input.keep ? "echo 'the volumes stay: ${self.input.slots}'" : "bash '${path.module}/delete-volumes.sh'"

    environment = {
      ACCOUNT            = try(self.input.account, "")
      AWS_REGION         = self.input.region
      AWS_DEFAULT_REGION = self.input.region
      SLOTS              = self.input.slots
    }
  }
}
