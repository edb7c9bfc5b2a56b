"""Outages, throttling and lost responses, by the IAM name of an action, such as `ssm:*`."""

from __future__ import annotations

import threading
from dataclasses import dataclass
from fnmatch import fnmatchcase

from .wire import ApiError, Call

THROTTLED = {
    "ec2": ApiError("RequestLimitExceeded", "Request limit exceeded.", 503),
    "s3": ApiError("SlowDown", "Please reduce your request rate.", 503),
}


@dataclass
class Fault:
    actions: str
    #: `error`, `throttle` or `lose`.
    kind: str
    error: ApiError | None = None
    #: How many calls it hits; without a limit, it lasts until `Faults.clear`.
    times: int | None = None
    #: It hits the first call and then every nth.
    every: int = 1
    machines_only: bool = False
    seen: int = 0
    hits: int = 0


class Faults:
    def __init__(self) -> None:
        self._faults: list[Fault] = []
        self._lock = threading.Lock()

    def fail(
        self,
        actions: str,
        code: str = "InternalServerError",
        status: int = 500,
        times: int | None = None,
        message: str = "",
        machines_only: bool = False,
    ) -> Fault:
        return self._add(Fault(actions, "error", ApiError(code, message, status), times, 1, machines_only))

    def throttle(self, actions: str, times: int | None = None, every: int = 1, machines_only: bool = False) -> Fault:
        return self._add(Fault(actions, "throttle", None, times, every, machines_only))

    def lose_answer(self, actions: str, times: int | None = 1) -> Fault:
        """The call takes effect, and then its connection is closed."""
        return self._add(Fault(actions, "lose", None, times))

    def clear(self) -> None:
        self._faults = []

    def before(self, call: Call) -> None:
        if fault := self._hit(call, "error"):
            assert fault.error
            raise fault.error
        if self._hit(call, "throttle"):
            code = "ThrottlingException" if "json" in call.protocol else "Throttling"
            raise THROTTLED.get(call.service, ApiError(code, "Rate exceeded"))

    def after(self, call: Call) -> None:
        if self._hit(call, "lose"):
            raise ConnectionAbortedError

    def _add(self, fault: Fault) -> Fault:
        self._faults.append(fault)
        return fault

    def _hit(self, call: Call, kind: str) -> Fault | None:
        with self._lock:
            for fault in self._faults:
                applies = fault.kind == kind and fnmatchcase(call.action, fault.actions) and fault.hits != fault.times
                if applies and (call.instance or not fault.machines_only):
                    fault.seen += 1
                    if (fault.seen - 1) % fault.every == 0:
                        fault.hits += 1
                        return fault
        return None
