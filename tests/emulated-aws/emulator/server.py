"""An HTTP server on a thread, for the APIs and for the instance metadata."""

from __future__ import annotations

import re
import socketserver
import ssl
import sys
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler
from typing import Any

from werkzeug.serving import DechunkedInput

from .wire import Request, Response


class Server(socketserver.ThreadingTCPServer):
    """Serves until `close`. If `answer` raises an `OSError`, the connection is closed without a response."""

    daemon_threads = allow_reuse_address = True
    request_queue_size = 256

    def __init__(
        self, address: tuple[str, int], answer: Callable[[Request], Response], tls: ssl.SSLContext | None = None
    ) -> None:
        super().__init__(address, Handler)
        self.answer = answer
        self.url = "http://{}:{}".format(*self.socket.getsockname())
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=self.serve_forever, args=[0.1], daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def handle_error(self, request: Any, client_address: Any) -> None:
        # Machines vanish in the middle of their calls.
        if not isinstance(sys.exc_info()[1], OSError):
            super().handle_error(request, client_address)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Server

    def respond(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        if headers.pop("transfer-encoding", None) == "chunked":
            sent = DechunkedInput(self.rfile).read()
        else:
            sent = self.rfile.read(int(headers.get("content-length", 0)))
        # A client that takes the server for a proxy sends the whole URL.
        path = re.sub("^http://[^/]*", "", self.path)
        response = self.server.answer(Request(self.command, path, headers, sent, self.client_address[0]))
        self.send_response_only(response.status)
        headers = {name.lower(): value for name, value in response.headers.items()}
        if self.command != "HEAD":
            headers["content-length"] = str(len(response.body))
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else response.body)

    do_DELETE = do_GET = do_HEAD = do_POST = do_PATCH = do_PUT = respond
