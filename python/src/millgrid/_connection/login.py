"""Exchanges a token for a certificate, and stores it in a context that the command line uses too."""

from __future__ import annotations

import datetime
import os
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from .._base._wire import GET_CALLER, ISSUE_CERTIFICATE, identity
from .._errors import ConfigurationError
from . import _config, contexts, relogin, tokens
from ._certificate import Certificate, is_authority
from ._grid import DEFAULT_TIMEOUT, Grid

_MAX_FILE_BYTES = 4 << 20


@dataclass(frozen=True)
class Identity:
    """Who you are to a grid.

    Attributes:
        name: The owner of the jobs that you submit, such as `token:bob`.
        groups: Your groups at the identity provider.
        roles: Each role with its queue, such as `("submitter", "gpu")`; an empty queue stands for all.
        expire_time: When the certificate ends, unless you use the grid before; none inside a task.
        login_end_time: When the login ends, however often you use the grid; none inside a task.
    """

    name: str
    groups: tuple[str, ...]
    roles: tuple[tuple[str, str], ...]
    expire_time: datetime.datetime | None
    login_end_time: datetime.datetime | None


@dataclass(frozen=True)
class Login:
    """A login that was stored.

    Attributes:
        name: Who you are to the grid, such as `token:bob`.
        context: The context that was written.
        expire_time: When the certificate ends, unless you use the grid before.
        login_end_time: When the login ends, however often you use the grid.
    """

    name: str
    context: str
    expire_time: datetime.datetime | None
    login_end_time: datetime.datetime | None


def login(
    token: str | None = None,
    *,
    token_file: str | os.PathLike[str] | None = None,
    context: str | None = None,
    endpoint: str | Sequence[str] | None = None,
    ca: str | os.PathLike[str] | None = None,
    timeout: float = DEFAULT_TIMEOUT,
) -> Login:
    """Logs in with a token, and makes that grid the current context, for Python and for the command line.

    The token isn't stored. Clients of this process use it to log in again when the login ends.

    Args:
        token: A token from the grid's admin, or the ID token of a CI system; `MILLGRID_TOKEN` by default.
        token_file: A file with the token instead; `-` is standard input.
        context: The context to write; `MILLGRID_CONTEXT` by default, else `grid`.
        endpoint, ca: The grid and its CA file, for an ID token. An admin's token contains both.
        timeout: Seconds that the login is tried.
    Raises:
        ConfigurationError: There is no valid token, or the context can't be written.
        Denied: The token has expired, is used up or was revoked.
        IdentityError: The coordinator's certificate isn't signed by the token's CA.
    """
    text = _token_text(token, token_file)
    name = context or os.environ.get("MILLGRID_CONTEXT")
    key = tokens.new_key()

    is_id_token = text.startswith("ey") and text.count(".") == 2
    if is_id_token:
        joining = None
        choice = _config.choose(context=context, endpoint=endpoint, may_be_new=True)
        endpoints, authorities = choice.endpoints, _configured_ca(choice, ca)
        proof = identity.IssueCertificateRequest.OidcProof(id_token=text)
        request = identity.IssueCertificateRequest(public_key=tokens.public_key(key), oidc=proof)
        if not name and not choice.is_by_endpoint and contexts.directory(choice.name).exists():
            name = choice.name
    else:
        joining = tokens.read(text)
        endpoints, authorities = joining.endpoints, joining.ca
        request = joining.proof(key)

    # These checks come first, so that a mistake doesn't consume a use of the token.
    name = name or contexts.DEFAULT
    contexts.directory(name)
    _config.read_file(contexts.user_file())
    if not is_authority(authorities):
        raise ConfigurationError(
            "the CA certificate can't be read", hint="ask the grid's admin for another", field="ca"
        )

    urls = _config.dialable(endpoints)
    anonymous = Grid(_config.Settings(urls, authorities, b"", b""), timeout)
    try:
        issued = anonymous.call(ISSUE_CERTIFICATE, request)
    finally:
        anonymous.close()

    certificate = Certificate(authorities, issued.chain.encode(), key)
    cert_file = contexts.write(name, endpoints, certificate)
    relogin.given_tokens.pop(cert_file, None)
    if joining is not None:
        relogin.given_tokens[cert_file] = joining

    expire_time = _moment(issued.expire_time.seconds)
    return Login(issued.name, name, expire_time, _login_end(certificate, expire_time))


def logout(context: str | None = None) -> None:
    """Deletes the certificate of a login, and its context.

    Args:
        context: The current one by default.
    Raises:
        ConfigurationError: No login has made this context.
    """
    name = _config.choose(context=context, may_be_new=True).name
    contexts.remove(name)
    relogin.given_tokens.pop(contexts.directory(name) / "cert.pem", None)


def whoami(grid: Grid) -> Identity:
    """Asks the grid who its caller is."""
    caller = grid.call(GET_CALLER, identity.GetCallerRequest())
    roles = tuple((_role_name(binding.role), binding.queue) for binding in caller.roles)
    expire_time = None if grid.is_inside else _moment(caller.certificate_expire_time.seconds)
    login_end_time = _login_end(grid.certificate, expire_time)
    return Identity(caller.name, tuple(caller.groups), roles, expire_time, login_end_time)


def _login_end(certificate: Certificate, expire_time: datetime.datetime | None) -> datetime.datetime | None:
    """No login outlasts its root CA."""
    ends = (_moment(certificate.login_end) or expire_time, _moment(certificate.root_end))
    return min(filter(None, ends), default=None)


def _role_name(role: int) -> str:
    value = identity.UserRole.DESCRIPTOR.values_by_number.get(role)
    return "unknown" if value is None else str(value.name).removeprefix("USER_ROLE_").lower()


def _moment(seconds: float | None) -> datetime.datetime | None:
    return datetime.datetime.fromtimestamp(seconds, datetime.timezone.utc) if seconds else None


def _token_text(token: str | None, token_file: str | os.PathLike[str] | None) -> str:
    if token is not None and token_file is not None:
        raise ConfigurationError("both a token and a token file are given", hint="give one of them", field="token")
    if token_file is not None:
        return _read_token_file(token_file).strip()

    text = os.environ.get(tokens.VARIABLE) if token is None else token
    if not text:
        hint = f"ask the grid's admin for one; pass it or its file, or set {tokens.VARIABLE}"
        raise ConfigurationError("no token is given", hint=hint, field="token")
    if os.path.isfile(os.path.expanduser(text)):
        hint = "pass it with `token_file=` or `--token-file`"
        raise ConfigurationError(f"`{text}` is a file, not a token", hint=hint, field="token")
    return text.strip()


def _read_token_file(path: str | os.PathLike[str]) -> str:
    try:
        if path == "-":
            content = sys.stdin.buffer.read(_MAX_FILE_BYTES + 1)
        else:
            with Path(path).expanduser().open("rb") as file:
                content = file.read(_MAX_FILE_BYTES + 1)
    except OSError as error:
        raise ConfigurationError(f"can't read `{path}`: {error.strerror}", field="token_file") from error

    if len(content) > _MAX_FILE_BYTES:
        raise ConfigurationError(f"can't read `{path}`: it is larger than 4 MiB", field="token_file")
    # PowerShell's `>` writes UTF-16, and Notepad may add a byte order mark.
    is_utf16 = content.startswith((b"\xff\xfe", b"\xfe\xff"))
    return content.decode("utf-16" if is_utf16 else "utf-8-sig", "replace")


def _configured_ca(choice: _config.Choice, ca: str | os.PathLike[str] | None) -> bytes:
    path = ca or os.environ.get("MILLGRID_CA") or choice.values.get("ca")
    if not choice.endpoints or not path:
        raise ConfigurationError("an ID token names no grid", hint="give its endpoint and its CA file", field="token")
    return _config.read_pem("ca", path)
