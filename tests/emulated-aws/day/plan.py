"""What Terraform would create: the root, applied to the stand-in provider of `../offline`."""

from __future__ import annotations

import json
import os
import shutil
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import provider
import schema

ROOT = Path(__file__).parents[3] / "terraform"
Resource = dict[str, Any]
# What the root has no inputs for.
OVERRIDE = """module "grid" {
  shared_files = {}
  pools        = { for name, pool in var.pools : name => merge(pool, { task_logs = true }) }
}
"""


def prepare(home: Path, bindings: Path, deleted: provider.Deleted) -> object:
    """Copies the root to `home`, and leads terraform to the stand-in provider, which serves while the result is kept."""
    shutil.copytree(ROOT / "modules", home / "terraform/modules", ignore=shutil.ignore_patterns(".terraform*"))
    for name in ["main.tf", "outputs.tf", "variables.tf", "versions.tf"]:
        shutil.copy(ROOT / name, home / "terraform")
    (home / "terraform/override.tf").write_text(OVERRIDE)
    server, reattach = provider.serve(schema.read(bindings, list(schema.types(ROOT))), home / "provider", deleted)
    os.environ.update(CHECKPOINT_DISABLE="1", GOGC="800", TF_REATTACH_PROVIDERS=reattach)
    return server


class Plan:
    """The resources in the state of the root that `prepare` copied."""

    def __init__(self, home: Path) -> None:
        self._resources = json.loads((home / "terraform/terraform.tfstate").read_text())["resources"]

    def all(self, kind: str, **wanted: object) -> list[Resource]:
        """The resources of type `aws_KIND` that have these attributes."""
        blocks = [block for block in self._resources if block["type"] == f"aws_{kind}"]
        found = [one["attributes"] for block in blocks for one in block["instances"]]
        return [one for one in found if all(one[name] == value for name, value in wanted.items())]

    def one(self, kind: str, **wanted: object) -> Resource:
        (found,) = self.all(kind, **wanted)
        return found


class Role:
    """The role of an instance profile, with its policies."""

    def __init__(self, plan: Plan, profile: str) -> None:
        role = plan.one("iam_role", name=plan.one("iam_instance_profile", name=profile)["role"])
        self.name, self.arn = role["name"], role["arn"]
        policies = [json.loads(one["policy"]) for one in plan.all("iam_role_policy", role=role["id"])]
        self._allowed = [one for policy in policies for one in policy["Statement"] if one["Effect"] == "Allow"]

    def allows(self, action: str, resource: str | None, form: dict[str, str]) -> bool:
        """Whether a statement allows a call. A resource of `None` isn't checked, nor is any condition but two."""

        def matches(text: str | None, patterns: str | list[str]) -> bool:
            listed = [patterns] if isinstance(patterns, str) else patterns
            return text is None or any(fnmatchcase(text, pattern) for pattern in listed)

        def condition(statement: Resource, test: str, key: str) -> str | list[str]:
            return statement.get("Condition", {}).get(test, {}).get(key, "*")

        return any(
            matches(action, one["Action"])
            and matches(resource, one["Resource"])
            and matches(form.get("prefix"), condition(one, "StringLike", "s3:prefix"))
            and matches(form.get("Namespace"), condition(one, "StringEquals", "cloudwatch:namespace"))
            for one in self._allowed
        )
