"""The two routes to a coordinator, direct and through a proxy, of which the first finished TLS handshake is taken.

The handshakes are made without gRPC, which would print the failures of the route that isn't needed. Every new channel
tries both routes, so a client follows a change of network.
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import threading
import time
from concurrent.futures import FIRST_COMPLETED, Future, wait
from urllib.parse import urlsplit

from .._base import proxies

#: The limit on each step of a handshake.
STEP_SECONDS = 8.0
#: The wait for the proxy after the direct route has failed. A slower handshake goes on, and the next try takes it up.
GRACE_SECONDS = 0.25

ChannelOptions = list[tuple[str, "str | int"]]
DIRECT: ChannelOptions = [("grpc.enable_http_proxy", 0)]


class Routes:
    """The routes to one endpoint. Safe to use from any thread."""

    def __init__(self, endpoint: str) -> None:
        self._host, self._port = "", 443
        # gRPC reports an endpoint that is malformed.
        with contextlib.suppress(ValueError):
            url = urlsplit(endpoint)
            self._host, self._port = url.hostname or "", url.port or 443

        self._proxy = proxies.for_coordinator(self._host, os.environ) if self._host else None
        self._lock = threading.Lock()
        self._pending: Future[OSError | None] | None = None
        #: The reason why the latest handshake through the proxy failed.
        self._problem = ""
        #: Whether a coordinator has ever answered on the direct route.
        self._was_direct = False
        #: The options of a channel on the route that was chosen last.
        self.options = DIRECT

    def choose(self, ca: bytes, seconds: float) -> None:
        """Sets `options`. The direct route is also taken if neither works in this time, so its error decides."""
        if self._proxy is None:
            return

        deadline = time.monotonic() + seconds
        with self._lock:
            proxied = self._pending = self._pending or self._start(ca, self._proxy)
        direct = self._start(ca, None)
        wait([direct, proxied], seconds, FIRST_COMPLETED)

        is_direct = direct.done() and direct.result() is None
        if direct.done() and not is_direct:
            # A wrong certificate ends the call, although it may be that of a firewall which only the proxy gets past.
            is_final = isinstance(direct.result(), ssl.SSLCertVerificationError)
            wait([proxied], min(deadline - time.monotonic(), seconds if is_final else GRACE_SECONDS))

        with self._lock:
            self.options = DIRECT
            if is_direct:
                self._pending, self._problem = None, ""
            elif proxied.done():
                error = proxied.result()
                self._pending, self._problem = None, _describe(error)
                if error is None:
                    self.options = _through(self._proxy)

    def note_answer(self) -> None:
        """Notes that a coordinator has answered on the chosen route."""
        if self.options is DIRECT:
            self._was_direct = True

    @property
    def is_hopeless(self) -> bool:
        """Whether the direct route has never worked, and the proxy refuses its login."""
        has_refused = self._proxy is not None and bool(self._problem) and _guard_of(self._proxy).is_refused
        return has_refused and not self._was_direct

    @property
    def awaits_proxy(self) -> bool:
        """Whether the proxy may yet lead to the coordinator."""
        return self._pending is not None and not self._problem

    @property
    def remark(self) -> str:
        """The proxy's part in a failure, to append to its message."""
        if self.options is not DIRECT:
            return f"; connected through {self._proxy}"
        if self._problem or self.awaits_proxy:
            return f"; through {self._proxy}: {self._problem or _describe(TimeoutError())}"
        return ""

    def _start(self, ca: bytes, proxy: proxies.Proxy | None) -> Future[OSError | None]:
        outcome: Future[OSError | None] = Future()

        def run() -> None:
            try:
                self._shake_hands(ca, proxy)
            except (OSError, ValueError) as error:
                outcome.set_result(error if isinstance(error, OSError) else OSError(str(error)))
            else:
                outcome.set_result(None)

        try:
            threading.Thread(target=run, name="millgrid-route", daemon=True).start()
        except RuntimeError:
            # An interpreter that is ending starts no threads.
            run()
        return outcome

    def _shake_hands(self, ca: bytes, proxy: proxies.Proxy | None) -> None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        tls.load_verify_locations(cadata=ca.decode("ascii", "ignore"))
        tls.set_alpn_protocols(["h2"])

        if proxy is not None and not proxy.host:
            raise OSError("it is not of the form http://[USER:PASSWORD@]HOST:PORT")
        peer = (self._host, self._port) if proxy is None else (proxy.host.strip("[]"), proxy.port)
        with contextlib.ExitStack() as opened:
            with contextlib.nullcontext() if proxy is None else _guard_of(proxy).presenting():
                connection = opened.enter_context(socket.create_connection(peer, STEP_SECONDS))
                if proxy is not None:
                    _open_tunnel(connection, proxy, self._host, self._port)
            tls.wrap_socket(connection, server_hostname=self._host).close()


def _guard_of(proxy: proxies.Proxy) -> proxies.LoginGuard:
    return proxies.guard_of(f"{proxy.host}:{proxy.port}", proxy.login)


def _open_tunnel(connection: socket.socket, proxy: proxies.Proxy, host: str, port: int) -> None:
    """Sends HTTP's `CONNECT`. Nothing follows the answer's head, since a TLS server waits for its client."""
    import http.client

    target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    authorization = f"Proxy-Authorization: Basic {proxy.login}\r\n" if proxy.login else ""
    connection.sendall(f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{authorization}\r\n".encode())

    with http.client.HTTPResponse(connection, method="CONNECT") as answer:
        try:
            answer.begin()
        except http.client.RemoteDisconnected:
            raise OSError("it closed the connection") from None
        except http.client.HTTPException:
            raise OSError("its answer is not that of an HTTP proxy") from None

    if 200 <= answer.status < 300:
        return
    if answer.status in proxies.LOGIN_STATUSES:
        raise proxies.LoginRefused(answer.status)
    if answer.status >= 500:
        advice = "it may be unable to reach the coordinator"
    else:
        advice = "ask its administrator to allow this host and port"
    raise OSError(f"it refused CONNECT to port {port} with status {answer.status}; {advice}")


def _through(proxy: proxies.Proxy) -> ChannelOptions:
    options: ChannelOptions = [("grpc.http_proxy", f"http://{proxy.host}:{proxy.port}")]
    if proxy.login:
        # In the URL, gRPC would reject a password with an `@`.
        options.append(("grpc.http_connect_headers", f"Proxy-Authorization:Basic {proxy.login}"))
    return options


def _describe(error: OSError | None) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = "if the proxy inspects TLS, ask its administrator to exempt this host"
        return f"the coordinator's certificate is not accepted: {error.verify_message}; {advice}"
    if isinstance(error, TimeoutError):
        return "it doesn't answer"
    return "" if error is None else error.strerror or str(error) or type(error).__name__
