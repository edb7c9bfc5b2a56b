"""Policies as the provider writes them, so that they can be looked at without it."""

from __future__ import annotations

import json
from typing import Any

Values = dict[str, Any]


def document(config: Values) -> str:
    """The JSON of a data source `aws_iam_policy_document`."""
    statements = [one for source in config["source_policy_documents"] or [] for one in json.loads(source)["Statement"]]
    statements += [statement(one) for one in config["statement"] or []]
    named = [one["Sid"] for one in statements if one.get("Sid")]
    if len(named) != len(set(named)):
        raise ValueError(f"two statements of a policy have one sid: {', '.join(sorted(named))}")
    return json.dumps({"Version": config["version"] or "2012-10-17", "Statement": statements})


def statement(config: Values) -> Values:
    written: Values = {"Sid": config["sid"], "Effect": config["effect"] or "Allow"}
    for key, name in [
        ("actions", "Action"),
        ("not_actions", "NotAction"),
        ("resources", "Resource"),
        ("not_resources", "NotResource"),
    ]:
        written[name] = sorted(config[key] or [])
    for key, name in [("principals", "Principal"), ("not_principals", "NotPrincipal")]:
        named = {one["type"]: sorted(one["identifiers"]) for one in config[key] or []}
        written[name] = "*" if named == {"*": ["*"]} else named
    conditions: dict[str, Values] = {}
    for one in config["condition"] or []:
        conditions.setdefault(one["test"], {})[one["variable"]] = one["values"]
    written["Condition"] = conditions
    return {name: value for name, value in written.items() if value}
