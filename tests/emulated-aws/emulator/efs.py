"""What moto's EFS lacks."""

from __future__ import annotations

from . import Values
from .wire import Call


class Efs:
    def __init__(self) -> None:
        self._backup_policies: dict[str, Values] = {}

    def PutBackupPolicy(self, call: Call) -> Values:
        self._backup_policies[call.params["FileSystemId"]] = call.params["BackupPolicy"]
        return call.params

    def DescribeBackupPolicy(self, call: Call) -> Values:
        return {"BackupPolicy": self._backup_policies.get(call.params["FileSystemId"], {"Status": "DISABLED"})}

    def DeleteFileSystemPolicy(self, call: Call) -> Values:
        return {}
