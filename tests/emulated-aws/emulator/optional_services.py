"""What moto lacks of the services that only the `production` example uses."""

from __future__ import annotations

from . import Values
from .wire import Call


class GuardDuty:
    """Moto replaces all features when one is updated, and the provider updates one at a time."""

    def __init__(self) -> None:
        self._features: dict[str, Values] = {}
        self._tags: Values = {}

    def CreateDetector(self, call: Call) -> None:
        self._tags = call.params.get("Tags", {})

    def UpdateDetector(self, call: Call) -> Values:
        self._features |= {one["Name"]: one for one in call.params.get("Features", [])}
        return {}

    def GetDetector(self, call: Call) -> Values:
        settings = {"Status": "ENABLED", "FindingPublishingFrequency": "FIFTEEN_MINUTES"}
        return {**settings, "Features": list(self._features.values()), "Tags": self._tags}


class SecurityHub:
    def UpdateSecurityHubConfiguration(self, call: Call) -> Values:
        return {}


class StepFunctions:
    """`offline/test_events.py` checks the definition, by running it."""

    def ValidateStateMachineDefinition(self, call: Call) -> Values:
        return {"result": "OK", "diagnostics": []}

    def ListStateMachineVersions(self, call: Call) -> Values:
        return {"stateMachineVersions": []}
