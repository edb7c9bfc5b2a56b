"""The choice of a grid: argument, environment, `./.millgrid.toml`, `~/.config/millgrid/config.toml`, in this order."""

from __future__ import annotations

import datetime
import functools
import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .._base import system
from .._base._warnings import warn
from .._errors import ConfigurationError
from . import _project, _tunnel, login_lock, relogin, tokens
from ._certificate import Certificate, validity
from .config_file import beside, parse

#: The context that `millgrid dev` writes, used when no other is chosen.
DEV_CONTEXT = "dev"
#: A certificate that ends within this time is warned of.
_SOON = datetime.timedelta(days=14)
#: The scheme of a worker's socket, on which it takes calls of its tasks.
SOCKET = "unix:"
#: The variable with the token that a task presents there. It is read for each call: a process may do several tasks.
TASK_TOKEN = "MILLGRID_TASK_TOKEN"


@dataclass(frozen=True)
class Settings:
    """The endpoints of a grid and the client's credentials."""

    endpoints: tuple[str, ...]
    ca: bytes
    cert: bytes
    key: bytes
    #: The queue of jobs that name none; empty: `default`.
    queue: str = ""
    #: Whether the grid is one of `millgrid dev`, whose tasks see the caller's files.
    dev: bool = False
    #: `dev`'s state directory, where its S3 endpoint's credentials are; only of the default one.
    dev_state: Path | None = None
    #: The files from which authorities, certificate and key were read.
    files: tuple[Path, Path, Path] | None = None
    #: Whether that endpoint is used even where the environment names another.
    dev_storage: bool = False
    #: The token with which a client without a certificate logs in.
    token: tokens.Token | None = None

    def __repr__(self) -> str:
        # The key stays out of every log.
        return f"Settings(endpoints={self.endpoints!r}, queue={self.queue!r}, dev={self.dev!r})"


@dataclass(frozen=True)
class Choice:
    """The grid that was chosen, as the arguments, the environment and the files describe it."""

    #: The context, whether it exists or not.
    name: str
    #: The context's keys.
    values: dict[str, Any]
    #: As they are written; empty if no grid is configured.
    endpoints: tuple[str, ...]
    #: Whether the endpoints override the context's.
    is_by_endpoint: bool


def load(
    *,
    context: str | None = None,
    endpoint: str | Sequence[str] | None = None,
    ca: str | os.PathLike[str] | None = None,
    cert: str | os.PathLike[str] | None = None,
    key: str | os.PathLike[str] | None = None,
    environ: Mapping[str, str] | None = None,
) -> Settings:
    """Joins what was given with the environment and the files.

    Raises:
        ConfigurationError: No grid is chosen, or a file can't be used.
    """
    environ = os.environ if environ is None else environ
    given = {name: environ.get(f"MILLGRID_{name.upper()}") or None for name in ("ca", "cert", "key")}
    choice = choose(context=context, endpoint=endpoint, environ=environ)
    name, values, endpoints = choice.name, choice.values, choice.endpoints
    paths = {
        option: value or given[option] or values.get(option) for option, value in (("ca", ca), ("cert", cert), ("key", key))
    }

    has_certificate = bool(endpoints and (paths["cert"] or paths["key"]))
    is_task = bool(endpoints) and endpoints[0].startswith(SOCKET)
    if environ.get(tokens.VARIABLE) and not has_certificate and not is_task:
        token = tokens.read(environ[tokens.VARIABLE], tokens.VARIABLE)
        urls = dialable(endpoints or token.endpoints)
        return Settings(urls, token.ca, b"", _key_for(token), values.get("queue") or "", token=token)

    if not endpoints:
        hint = (
            "log in with `python -m millgrid login` or `millgrid.login(TOKEN)`, or set MILLGRID_TOKEN; name a grid "
            "with `endpoint=`, `context=` or MILLGRID_ENDPOINT; or start one here with `millgrid dev`"
        )
        raise ConfigurationError("no grid is chosen", hint=hint, field="endpoint")
    # MILLGRID_DEV is set together with MILLGRID_ENDPOINT, and says nothing about the grid of a context.
    dev = environ.get("MILLGRID_DEV") == "1" and choice.is_by_endpoint
    if len(endpoints) == 1 and endpoints[0].startswith(SOCKET):
        if not environ.get(TASK_TOKEN):
            hint = "pass the task's environment on, or name a grid with `context=`"
            raise ConfigurationError(f"`{endpoints[0]}` is for tasks, and {TASK_TOKEN} isn't set", hint=hint,
                                     field="endpoint")
        return Settings(endpoints, b"", b"", b"", values.get("queue") or "", dev)
    endpoints = dialable(endpoints)
    default_dev = not choice.is_by_endpoint and name == DEV_CONTEXT
    ca_file, cert_file, key_file = (Path(path or "").absolute() for path in paths.values())
    with login_lock.for_reading(cert_file):
        pem = {option: read_pem(option, path) for option, path in paths.items()}
    kept = (ca_file, cert_file, key_file)
    if not _can_log_in(Certificate(pem["ca"], pem["cert"], pem["key"]), cert_file, environ):
        _look_at_certificate(pem["cert"])
    # The variable may be left over from another grid: it counts only with the CA of a `millgrid dev`.
    dev = (dev and (ca_file.resolve().parent.parent / "dev.json").exists()) or default_dev
    # The authority of `dev` lies in its state directory: STATE/ca/ca.pem.
    state = Path(values["ca"]).parent.parent if default_dev and "ca" in values else None
    if state is not None and _is_stopped(state):
        # Calls would wait in vain: nobody starts the grid but its user.
        raise ConfigurationError("the grid of `millgrid dev` is stopped", hint="start it with `millgrid dev`")
    return Settings(endpoints, pem["ca"], pem["cert"], pem["key"], values.get("queue") or "", dev, state, kept)


def choose(
    *,
    context: str | None = None,
    endpoint: str | Sequence[str] | None = None,
    environ: Mapping[str, str] = os.environ,
    may_be_new: bool = False,
) -> Choice:
    """Finds the context and its endpoints, and reads no certificate. With `may_be_new`, the context need not exist."""
    given_endpoint = environ.get("MILLGRID_ENDPOINT") or None
    wanted = context or environ.get("MILLGRID_CONTEXT") or None
    if wanted and (given_endpoint or "").startswith(SOCKET):
        # Every task has its worker's socket in its environment: a context that the task names itself counts for more.
        given_endpoint = None
    chosen_endpoint = endpoint if endpoint is not None else given_endpoint
    home = system.home(environ)
    own = [read_file(home / ".config/millgrid/config.toml")] if home else []
    chosen = chosen_endpoint is not None or wanted is not None
    files = [*_project.files(environ, chosen), *own]
    wanted = wanted or next((file["current"] for file in files if "current" in file), None)
    name = wanted or DEV_CONTEXT
    # A context may be in several files: the project's has the queue, say, and its user's has the endpoints.
    found: dict[str, Any] | None = None
    for file in files:
        if name in file["context"]:
            found = {**file["context"][name], **(found or {})}
    if found is None and wanted is not None and chosen_endpoint is None and not may_be_new:
        known = sorted({name for file in files for name in file["context"]})
        hint = f"there are: {', '.join(known)}" if known else "no context is configured; `python -m millgrid login` writes one"
        raise ConfigurationError(f"there is no context `{wanted}`", hint=hint, field="context")
    values = found or {}
    if isinstance(chosen_endpoint, str):
        chosen_endpoint = chosen_endpoint.split(",")
    endpoints = tuple(url.strip() for url in (chosen_endpoint or values.get("endpoints", ())) if url.strip())
    return Choice(name, values, endpoints, chosen_endpoint is not None)


def dialable(endpoints: Sequence[str]) -> tuple[str, ...]:
    """The https URLs of endpoints. Tunnels are opened here."""
    urls = tuple(_tunnel.dialable(url) for url in endpoints)
    for url in urls:
        if not url.startswith("https://"):
            hint = "write e.g. `https://127.0.0.1:7070`"
            raise ConfigurationError(f"`{url}` is not an https URL", hint=hint, field="endpoint")
    return urls


@functools.cache
def _key_for(token: tokens.Token) -> bytes:
    """The key of all logins of this process with a token: they count as one of its uses."""
    return tokens.new_key()


def _is_stopped(state: Path) -> bool:
    try:
        return bool(json.loads((state / "dev.json").read_bytes()).get("stopped"))
    except (OSError, ValueError):
        return False


def read_file(path: Path) -> dict[str, Any]:
    """Reads a configuration file; nothing if it isn't there."""
    try:
        text = path.read_text(encoding="utf-8-sig")
    except FileNotFoundError:
        return {"context": {}}
    except OSError as error:
        raise ConfigurationError(f"can't read `{path}`: {error.strerror}") from error
    return beside(parse(text, path), path)


def read_pem(option: str, path: str | os.PathLike[str] | None) -> bytes:
    """Reads the file of `ca`, `cert` or `key`."""
    if not path:
        hint = '`ca`, `cert` and `key` name PEM files; `millgrid.login(TOKEN)` writes them, and `eval "$(millgrid dev env)"` sets them for a local grid'
        raise ConfigurationError(f"no `{option}` is given", hint=hint, field=option)
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise ConfigurationError(f"can't read `{option}` from `{path}`: {error.strerror}", field=option) from error


def _can_log_in(certificate: Certificate, cert_file: Path, environ: Mapping[str, str]) -> bool:
    """Whether the certificate is a login's, which a token replaces when it ends."""
    return relogin.find_token(certificate.ca, cert_file, environ) is not None and certificate.window is not None


def _look_at_certificate(pem: bytes) -> None:
    """Warns of a certificate that ends soon.

    Raises:
        ConfigurationError: The certificate has ended: no coordinator would answer.
    """
    times = validity(pem)
    if times is None:
        return
    begin, end = times
    now = datetime.datetime.now(datetime.timezone.utc)
    is_of_login = Certificate(b"", pem, b"").window is not None
    hint = relogin.HINT if is_of_login else "log in with a token, or issue another with `millgrid cluster issue-cert`"
    if end <= now:
        raise ConfigurationError(f"your certificate expired on {end:%Y-%m-%d}", hint=hint, field="cert")
    # A certificate that was made for a few days is renewed all the time: nobody needs to be told.
    if end - now < _SOON and end - begin > 2 * _SOON:
        warn(f"your certificate expires on {end:%Y-%m-%d}; {hint}")
