"""What Terraform would create: the root, applied to the stand-in provider of `../offline`."""

from __future__ import annotations

import json
import os
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import provider
import schema
from shell import run

ROOT = Path(__file__).parents[1]
Resource = dict[str, Any]


class Plan:
    """The resources of a grid with all defaults."""

    def __init__(self, home: Path, bindings: Path) -> None:
        server, reattach = provider.serve(schema.read(bindings, list(schema.types(ROOT))), home / "provider")
        os.environ.update(CHECKPOINT_DISABLE="1", TF_REATTACH_PROVIDERS=reattach, TF_DATA_DIR=str(home / "terraform"))
        inputs = [f"region={provider.REGION}", "image=ami-0123456789abcdef0", f"authority_file={home}/ca/ca.pem"]
        terraform, state = ["terraform", f"-chdir={ROOT}"], home / "state.json"
        run(*terraform, "init", "-backend=false")
        run(*terraform, "apply", "-auto-approve", f"-state={state}", *(f"-var={one}" for one in inputs))
        server.stop(None).wait()
        self._resources = json.loads(state.read_text())["resources"]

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

    def allows(self, action: str, resource: str | None, prefix: str | None) -> bool:
        """Whether a statement allows a call. A resource of `None` isn't checked, nor is any condition but `s3:prefix`."""

        def matches(text: str | None, patterns: str | list[str]) -> bool:
            listed = [patterns] if isinstance(patterns, str) else patterns
            return text is None or any(fnmatchcase(text, pattern) for pattern in listed)

        return any(
            matches(action, one["Action"])
            and matches(resource, one["Resource"])
            and matches(prefix, one.get("Condition", {}).get("StringLike", {}).get("s3:prefix", "*"))
            for one in self._allowed
        )
