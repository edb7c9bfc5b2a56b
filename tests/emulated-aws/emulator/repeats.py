"""Answers Terraform's repeat of a call that has succeeded, without making the call again.

On busy cores its SDK now and then repeats such a call, and one that isn't idempotent would then fail the whole run.
"""

from __future__ import annotations

from collections.abc import Callable

from .wire import Request, Response


class Repeats:
    """Wraps the function that answers calls. Repeats of all other clients reach it, as they would reach AWS."""

    def __init__(self, answer: Callable[[Request], Response]) -> None:
        self._answer = answer
        #: By the id that all tries of a call share.
        self._successes: dict[str, Response] = {}

    def answer(self, request: Request) -> Response:
        """Returns the earlier response to the same call, or else a new one."""
        invocation = request.headers.get("amz-sdk-invocation-id")
        if invocation is None or "Terraform/" not in request.headers.get("user-agent", ""):
            return self._answer(request)

        response = self._successes.get(invocation) or self._answer(request)
        if response.status < 300:
            self._successes[invocation] = response
        return response
