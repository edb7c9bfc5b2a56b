"""Single HTTP requests to presigned URLs, on connections that are kept for the next one."""

from __future__ import annotations

import atexit
import base64
import contextlib
import functools
import os
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING
from urllib.parse import unquote, urljoin, urlsplit

from .._base import proxies, system
from .patience import LineError

# `http.client` and `urllib.request` are imported on first use, since they would slow down `import millgrid`.
if TYPE_CHECKING:
    import http.client

CONNECT_SECONDS = 8.0
#: An older idle connection isn't used again, because the server or a NAT gateway may have dropped it.
MAX_IDLE_SECONDS = 15.0
MAX_REDIRECTS = 5
#: The most bytes of one read from a socket.
READ_BYTES = 256 << 10
#: The most bytes that wait unsent in the kernel. A large buffer would hide an upload's progress, and its stall.
MAX_UNSENT_BYTES = 128 << 10
#: The interval of TCP's keepalives during a long wait for an answer.
KEEPALIVE_SECONDS = 2

_REDIRECTS = (301, 302, 303, 307, 308)


@dataclass(frozen=True)
class Response:
    """A successful answer."""

    #: By lower-case name.
    headers: Mapping[str, str]
    #: Returns the next bytes of the body, and none at its end. Raises `LineError` if it is cut short.
    read: Callable[[], bytes]


class StatusError(Exception):
    """S3 has refused a request, and would refuse it again."""

    def __init__(self, status: int, text: str = "") -> None:
        super().__init__(f"S3 answered {status} {text}".strip())
        self.status = status

    @property
    def is_denial(self) -> bool:
        """Whether a fresh URL may help. S3 answers 400 to an expired token."""
        return self.status in (400, 403)

    @property
    def is_other_version(self) -> bool:
        """Whether the object has another ETag than was asked for, or has become shorter."""
        return self.status in (412, 416)


def is_transient(status: int) -> bool:
    """Whether an HTTP status asks for another try."""
    return status >= 500 or status in (408, 429)


@contextlib.contextmanager
def request(
    url: str,
    headers: Mapping[str, str],
    silence_seconds: float,
    body: Iterable[memoryview] | None = None,
    answer_seconds: float = 0.0,
) -> Iterator[Response]:
    """Makes one GET, or with a body one PUT. With `answer_seconds`, it waits that long for the answer instead.

    Raises:
        LineError, StatusError: The request has failed.
    """
    for _ in range(MAX_REDIRECTS):
        parts = urlsplit(url)
        host = _host(parts.scheme, parts.netloc)
        with host.exchange(url, headers, body, silence_seconds, answer_seconds or silence_seconds) as answer:
            found = {name.lower(): value for name, value in answer.getheaders()}
            if answer.status in _REDIRECTS and body is None and "location" in found:
                url = urljoin(url, found["location"])
                continue

            if is_transient(answer.status):
                raise LineError(f"S3 answered {answer.status} {answer.reason}")
            if answer.status >= 300:
                raise StatusError(answer.status, answer.reason)
            yield Response(found, functools.partial(host.read, answer))
            return
    raise StatusError(_REDIRECTS[0], "with too many redirects")


class _Host:
    """The connections to one endpoint, through the proxy that the environment names for it."""

    def __init__(self, scheme: str, address: str) -> None:
        from http.client import HTTPException
        from urllib.request import getproxies, proxy_bypass

        self._network_errors = (OSError, HTTPException)
        self._address = address
        self._tls = ssl.create_default_context() if scheme == "https" else None
        self._lock = threading.Lock()
        self._idle: list[tuple[float, http.client.HTTPConnection]] = []
        self._was_reached = False

        is_exempt = proxies.is_exempt(urlsplit(f"//{address}").hostname or "", proxies.exceptions(os.environ))
        named = "" if is_exempt or proxy_bypass(address) else getproxies().get(scheme, "")
        credentials, _, self._proxy = (named.partition("://")[2] or named).rpartition("@")
        self._proxy = self._proxy.partition("/")[0]
        encoded = base64.b64encode(unquote(credentials).encode()).decode()
        self._proxy_headers = {"Proxy-Authorization": f"Basic {encoded}"} if credentials else {}
        self._guard = proxies.guard_of(self._proxy, encoded) if self._proxy else None

    @contextlib.contextmanager
    def exchange(
        self,
        url: str,
        headers: Mapping[str, str],
        body: Iterable[memoryview] | None,
        silence_seconds: float,
        answer_seconds: float,
    ) -> Iterator[http.client.HTTPResponse]:
        is_forwarded = bool(self._proxy) and not self._tls
        if is_forwarded:
            headers = {**headers, **self._proxy_headers}
        else:
            url = url.partition(self._address)[2]

        with contextlib.ExitStack() as cleanup:
            # A tunnel shows the login when it is opened, and a forwarded request shows it itself.
            with self._presenting_login() if is_forwarded else contextlib.nullcontext():
                connection = self._take_idle() or self._connect()
                cleanup.callback(connection.close)
                try:
                    connection.sock.settimeout(silence_seconds)
                    # A server that refuses an upload may answer and hang up before it has read the body.
                    with contextlib.suppress(BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
                        connection.request("GET" if body is None else "PUT", url, body, headers)
                    connection.sock.settimeout(answer_seconds)
                    if answer_seconds > silence_seconds:
                        _expect_acknowledgements(connection.sock, silence_seconds)
                    answer = connection.getresponse()
                except self._network_errors as error:
                    raise self._broken(error) from error

                cleanup.callback(answer.close)
                if is_forwarded:
                    proxies.check_answer(answer.status, answer.getheader("www-authenticate", ""))

            with answer:
                yield answer
            if answer.length == 0 and not answer.will_close:
                cleanup.pop_all()
                with self._lock:
                    self._idle.append((time.monotonic(), connection))

    def read(self, answer: http.client.HTTPResponse) -> bytes:
        try:
            # `read1` returns what has arrived, so a slow download keeps its bytes and can be stopped.
            piece = answer.read1(READ_BYTES)
        except self._network_errors as error:
            raise self._broken(error) from error

        if not piece and answer.length:
            raise self._broken(ConnectionError("the connection ended before the file did"))
        return piece

    def _take_idle(self) -> http.client.HTTPConnection | None:
        self.close_idle(MAX_IDLE_SECONDS)
        with self._lock:
            return self._idle.pop()[1] if self._idle else None

    def close_idle(self, age_seconds: float) -> None:
        with self._lock:
            while self._idle and time.monotonic() - self._idle[0][0] >= age_seconds:
                self._idle.pop(0)[1].close()

    def _connect(self) -> http.client.HTTPConnection:
        import http.client

        peer = self._proxy or self._address
        if self._tls is None:
            connection = http.client.HTTPConnection(peer, timeout=CONNECT_SECONDS)
        else:
            connection = http.client.HTTPSConnection(peer, timeout=CONNECT_SECONDS, context=self._tls)
            if self._proxy:
                connection.set_tunnel(self._address, headers=self._proxy_headers)

        with self._presenting_login() if self._tls else contextlib.nullcontext():
            try:
                connection.connect()
            except self._network_errors as error:
                connection.close()
                proxies.check_tunnel_error(error)
                raise self._unconnected(error) from error

        self._was_reached = True
        with contextlib.suppress(AttributeError, OSError):
            connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, MAX_UNSENT_BYTES)
        return connection

    @contextlib.contextmanager
    def _presenting_login(self) -> Iterator[None]:
        try:
            with self._guard.presenting() if self._guard else contextlib.nullcontext():
                yield
        except proxies.LoginRefused as refusal:
            # The next request reads the environment again, in which the user may have corrected the password.
            with _hosts_lock:
                _hosts.pop(("https" if self._tls else "http", self._address), None)
            raise self._unconnected(refusal) from None

    def _unconnected(self, error: Exception) -> LineError:
        route = f" through the proxy {self._proxy}" if self._proxy else ""
        problem = f"can't connect to {self._address}{route}: {error}"
        return LineError(problem, was_reached=self._was_reached, is_final=isinstance(error, proxies.LoginRefused))

    def _broken(self, error: Exception) -> LineError:
        # If this machine's address has changed, the idle connections are dead too.
        self.close_idle(0)
        return LineError(str(error) or type(error).__name__, is_silence=isinstance(error, TimeoutError))


def _expect_acknowledgements(sock: socket.socket, silence_seconds: float) -> None:
    """Lets the kernel end a long wait for an answer if the connection is dead. A slow proxy still acknowledges."""
    settings = {
        "TCP_KEEPIDLE": KEEPALIVE_SECONDS,
        # The same option on macOS.
        "TCP_KEEPALIVE": KEEPALIVE_SECONDS,
        "TCP_KEEPINTVL": KEEPALIVE_SECONDS,
        "TCP_USER_TIMEOUT": int(silence_seconds * 1000),
    }
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in settings.items():
        with contextlib.suppress(AttributeError, OSError):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


_hosts: dict[tuple[str, str], _Host] = {}
_hosts_lock = threading.Lock()


def _host(scheme: str, address: str) -> _Host:
    with _hosts_lock:
        if (scheme, address) not in _hosts:
            _hosts[scheme, address] = _Host(scheme, address)
        return _hosts[scheme, address]


@atexit.register
def close_all() -> None:
    """Closes the idle connections. Later requests read the environment's proxies again."""
    with _hosts_lock:
        while _hosts:
            _hosts.popitem()[1].close_idle(0)


def _forget_hosts() -> None:
    global _hosts_lock
    _hosts_lock = threading.Lock()
    _hosts.clear()


system.after_fork(_forget_hosts)
