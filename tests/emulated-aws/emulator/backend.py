"""Moto, which keeps the account's resources."""

from __future__ import annotations

import io
import threading
import traceback
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

import boto3
from botocore.awsrequest import AWSResponse
from botocore.config import Config
from botocore.exceptions import ClientError
from moto.moto_api._internal.models import moto_api_backend
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from urllib3 import HTTPResponse
from werkzeug.test import Client

from . import REGION, corrections  # noqa: F401
from .wire import ApiError, Call, Request, Response

SESSION = boto3.Session("operator", "secret", region_name=REGION)
APPLICATION = DomainDispatcherApplication(create_backend_app)


class Clients:
    """Boto3 clients that hand their requests to a function instead of the network."""

    def __init__(self, answer: Callable[[Request], Response]) -> None:
        self._answer = answer
        self._clients: dict[str, Any] = {}

    def __call__(self, service: str) -> Any:
        if service not in self._clients:
            client = SESSION.client(service, config=Config(retries={"mode": "standard", "max_attempts": 4}))
            client.meta.events.register("before-send", self._send)
            self._clients[service] = client
        return self._clients[service]

    def _send(self, request: Any, **_: Any) -> AWSResponse:
        url, body = urlsplit(request.url), request.body or b""
        body = body.read() if hasattr(body, "read") else body.encode() if isinstance(body, str) else body
        headers = {"host": url.netloc}
        for name, value in request.headers.items():
            headers[name.lower()] = value.decode() if isinstance(value, bytes) else value
        headers.pop("transfer-encoding", None)
        response = self._answer(Request(request.method, request.url.partition(url.netloc)[2], headers, body))
        raw = HTTPResponse(io.BytesIO(response.body), preload_content=False)
        return AWSResponse(request.url, response.status, response.headers, raw)


class Backend:
    """Moto's state is global, so a new backend empties the previous one."""

    def __init__(self) -> None:
        moto_api_backend.reset()
        self._moto = Client(APPLICATION, use_cookies=False)
        # Moto's conditional puts are atomic only while it gets one request at a time.
        self.lock = threading.RLock()
        #: Clients for the emulator's own use. No fault, policy or log applies to their calls.
        self.client = Clients(self._send)

    def answer(self, call: Call) -> Response:
        if call.protocol != "cbor":
            try:
                return self._send(call.request)
            except Exception as error:
                # Clients would retry a server error for minutes.
                traceback.print_exc(-3)
                raise ApiError("NotEmulated", f"moto failed at {call.action}: {error!r}") from error
        # Moto doesn't speak CBOR, so boto3 repeats the call in a protocol that it does speak.
        try:
            result = self.client(call.model)._make_api_call(call.operation, call.params)
        except ClientError as error:
            status, details = error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"]
            raise ApiError(details.get("QueryErrorCode") or details["Code"], details["Message"], status) from error
        del result["ResponseMetadata"]
        return call.answer(result)

    def _send(self, request: Request) -> Response:
        method, path, headers, body, _ = request
        with self.lock:
            answer = self._moto.open(path, f"https://{headers['host']}", method=method, headers=headers, data=body)
        return Response(answer.status_code, dict(answer.headers), answer.data)
