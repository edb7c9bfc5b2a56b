"""The HTTP proxy that the environment names, and the hosts that it applies to.

The command line has the same rule. `lib/client/src/proxy/cases.txt` holds the cases of both.
"""

from __future__ import annotations

import base64
import contextlib
import ipaddress
import math
import re
import threading
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from urllib.parse import unquote_to_bytes

from . import system

#: In each list, the first variable that isn't empty counts.
_PROXY_VARIABLES = ("grpc_proxy", "https_proxy", "HTTPS_PROXY", "http_proxy")
_EXCEPTION_VARIABLES = ("no_proxy", "NO_PROXY")

#: The statuses with which proxies refuse a login.
LOGIN_STATUSES = (401, 407)
#: A refused login isn't sent again for this long.
_REFUSAL_SECONDS = 15 * 60.0
#: The longest time for which connections wait to see whether the proxy accepts the first one.
_TURN_SECONDS = 5.0

_DEFAULT_PORT = 80
_MAX_PORT = 65535
_FORM = "http://USER:PASSWORD@HOST:PORT"
_URL = r"(?is)(?:http://|(?!.*://))(?:(?P<login>.*)@)?(?P<host>[\w.-]+|\[[0-9a-f:.]+\])(?::(?P<port>\d{1,5}))?(?:/.*)?"


@dataclass(frozen=True)
class Proxy:
    """An HTTP proxy. It is shown by its address and its variable, without its password."""

    variable: str
    #: Empty if the variable's value can't be used. That is reported only when a direct connection fails too.
    host: str = ""
    port: int = _DEFAULT_PORT
    #: `USER:PASSWORD` in Base64; empty if there is none.
    login: str = field(default="", repr=False)

    def __str__(self) -> str:
        return f"the proxy {self.host}:{self.port} ({self.variable})" if self.host else f"the proxy in {self.variable}"


class LoginRefused(OSError):
    """A proxy wants another login."""

    def __init__(self, status: int) -> None:
        super().__init__(f"it answered with status {status}; it needs the right login, as in {_FORM}")
        self.status = status


class LoginGuard:
    """Keeps a wrong password from being sent to a proxy again and again, which can lock its account."""

    def __init__(self, *, has_password: bool) -> None:
        self._goes_alone = has_password
        self._lock = threading.Lock()
        #: The monotonic time and the status of the last refusal.
        self._refusal = (-math.inf, 0)
        system.after_fork(self._after_fork)

    def _after_fork(self) -> None:
        self._lock = threading.Lock()

    @property
    def is_refused(self) -> bool:
        """Whether the proxy has lately refused the login."""
        return time.monotonic() < self._refusal[0] + _REFUSAL_SECONDS

    @contextlib.contextmanager
    def presenting(self) -> Iterator[None]:
        """Surrounds code that sends the login. Until that has worked once, threads take turns.

        Raises:
            LoginRefused: The block has raised it, now or lately.
        """
        with contextlib.ExitStack() as turn:
            lock = self._lock
            if self._goes_alone and lock.acquire(timeout=_TURN_SECONDS):
                turn.callback(lock.release)
            if not self._goes_alone:
                turn.close()
            if self.is_refused:
                raise LoginRefused(self._refusal[1])

            try:
                yield
            except LoginRefused as refusal:
                self._refusal = (time.monotonic(), refusal.status)
                raise
            self._goes_alone = False


_guards: dict[tuple[str, str], LoginGuard] = {}


def guard_of(address: str, login: str) -> LoginGuard:
    """The one guard of this process for a login to the proxy at `HOST:PORT`."""
    key = (address, login)
    return _guards.get(key) or _guards.setdefault(key, LoginGuard(has_password=bool(login)))


def check_answer(status: int, challenge: str) -> None:
    """Raises `LoginRefused` if a forwarded request's status and `WWW-Authenticate` mean that. S3 asks for no Basic."""
    if status == 407 or (status == 401 and challenge.lower().startswith("basic")):
        raise LoginRefused(status)


def check_tunnel_error(error: object) -> None:
    """Raises `LoginRefused` if an error of `http.client` or urllib3 means that. Only its text has the status."""
    found = re.search(r"Tunnel connection failed: (\d+)", str(error))
    if found and int(found[1]) in LOGIN_STATUSES:
        raise LoginRefused(int(found[1]))


def for_coordinator(host: str, environ: Mapping[str, str]) -> Proxy | None:
    """The proxy to try for a coordinator. As in gRPC, its own variables count even when they are empty."""
    if environ.get("grpc_proxy") == "" or is_exempt(host, environ.get("no_grpc_proxy", exceptions(environ))):
        return None

    variable = next((name for name in _PROXY_VARIABLES if environ.get(name, "").strip()), None)
    return None if variable is None else _parse(variable, environ[variable].strip())


def exceptions(environ: Mapping[str, str]) -> str:
    """The list of hosts that the user has exempted."""
    return next(filter(None, (environ.get(name, "").strip() for name in _EXCEPTION_VARIABLES)), "")


def is_exempt(host: str, listed: str) -> bool:
    """Whether a host is loopback, or in a list of exceptions as curl reads it."""
    if listed == "*":
        return True

    host = host.strip("[]").rstrip(".").lower()
    entries = re.split(r"[, \t]", listed.lower())
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        domains = filter(None, (entry.strip(".") for entry in ["localhost", *entries]))
        return any(host == domain or host.endswith(f".{domain}") for domain in domains)

    is_loopback = (getattr(address, "ipv4_mapped", None) or address).is_loopback
    return is_loopback or address.is_unspecified or any(_is_in_range(address, entry) for entry in entries)


def _is_in_range(address: ipaddress.IPv4Address | ipaddress.IPv6Address, entry: str) -> bool:
    try:
        return address in ipaddress.ip_network(entry, strict=False)
    except ValueError:
        return False


def _parse(variable: str, url: str) -> Proxy:
    """A URL parser would take a part of the password for the host, if it has an unescaped `/` or `#`."""
    parts = re.fullmatch(_URL, url)
    if parts is None or "@" in url[parts.end("host") :] or int(parts["port"] or 0) > _MAX_PORT:
        return Proxy(variable)

    login = ""
    if parts["login"]:
        user, _, password = parts["login"].partition(":")
        login = base64.b64encode(unquote_to_bytes(f"{user}:{password}")).decode()
    return Proxy(variable, parts["host"], int(parts["port"] or _DEFAULT_PORT), login)
