"""Keeps a client logged in: logs in again with a token, or waits for its user to do so."""

from __future__ import annotations

import datetime
import os
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from .. import _errors as errors
from .._base._warnings import log
from .._base._wire import identity
from .._transfer import threads
from . import tokens
from ._certificate import Certificate, Renewal
from .tokens import Token

#: The way out when a login has ended.
HINT = f"log in again with `python -m millgrid login` or `millgrid login`; programs do so with {tokens.VARIABLE} set"
#: The way out when the root CA ends.
ROOT_HINT = "ask the grid's admin to rotate the root CA, and for a new token or CA file"

#: The end of the root CA is warned of this long before.
_ROOT_NOTICE_SECONDS = 14 * 86_400.0
#: A login that ends within this time is replaced, or warned of.
_NOTICE_SECONDS = 86_400.0
#: The time by which this machine's clock may be behind the grid's.
_CLOCK_TOLERANCE_SECONDS = 300.0
#: The pause before a token is tried again: while calls wait for it and the grid is silent, and otherwise.
_URGENT_PAUSE_SECONDS, _PAUSE_SECONDS = 1.0, 60.0
#: A call that waits for a login looks for one this often.
_POLL_SECONDS = 0.25

#: The tokens that were given to `millgrid.login` in this process, by the certificate's file. They are never stored.
given_tokens: dict[Path, Token] = {}

#: Sends a request for a certificate without showing one, to a coordinator that these CAs have signed.
Issue = Callable[[bytes, identity.IssueCertificateRequest], identity.IssuedCertificate]


class LoginKeeper:
    """Watches the login of one client. A certificate that was issued by hand has no login."""

    def __init__(self, renewal: Renewal, token: Token | None, cert_file: Path | None) -> None:
        self._renewal = renewal
        self._token = token
        self._cert_file = cert_file
        #: The token that was tried last, and the monotonic time of that.
        self._tried: tuple[Token | None, float] = (None, 0.0)
        #: Whether another try at once would end alike.
        self._is_futile = False
        #: Why that try failed.
        self._failure: errors.MillgridError | None = None
        #: The end of the login that was warned of.
        self._warned_of: float | None = None
        self._has_warned_of_root = False
        #: The other user whose login was reported.
        self._told_user = ""
        self._has_told_end = False
        self._was_interrupted = False
        self.after_fork()

    def after_fork(self) -> None:
        """Makes a new lock: a thread that isn't in the child may have held the old one."""
        self._lock = threading.Lock()

    @property
    def is_needed(self) -> bool:
        """Whether no coordinator would accept this client before a login."""
        current = self._renewal.current
        return current.has_ended() if current.cert else self._token is not None

    def maintain(self, issue: Issue) -> None:
        """Logs in with the token if the login ends soon or has ended. Without a token that works, warns once."""
        self._warn_of_root_end()
        self._tell_other_user()

        end = self._renewal.current.login_end
        ends_soon = end is not None and end - time.time() < _NOTICE_SECONDS
        # A certificate that was issued while the grid's clocks were ahead isn't valid yet.
        is_premature = self._renewal.current.begin > time.time() + _CLOCK_TOLERANCE_SECONDS
        if not (ends_soon or is_premature or self.is_needed) or not self._lock.acquire(blocking=False):
            return

        try:
            token = self._find_token()
            if token is not None:
                self._try(token, issue)

            is_hopeless = token is None or self._is_refused()
            is_news = ends_soon and end != self._warned_of and not self.is_needed
            if is_hopeless and is_news and end is not None:
                self._warned_of = end
                log(f"your login ends at {local_time(end)}{self._cause()}; {HINT}")
        finally:
            self._lock.release()

    def wait(self, refresh: Callable[[], None], seconds: float | None, gives_up: Callable[[], bool]) -> None:
        """Returns once the client is logged in, or `gives_up`.

        Args:
            refresh: Looks for a new login in the files, and calls `maintain`.
            seconds: The time in which a token must work. None: there is no limit, and the user may log in instead.

        Raises:
            MillgridError: There is no login, and the caller can't wait for one.
        """
        deadline = time.monotonic() + (seconds or 0.0)
        try:
            while not gives_up():
                refresh()
                if not self.is_needed:
                    self._tell_resumed()
                    return

                needs_user = self._find_token() is None or self._is_refused()
                if needs_user and (seconds is not None or not self._may_wait_for_user()):
                    raise self._error()
                has_no_grid = self._failure is not None and self._failure.reason == "NO_GRID"
                if seconds is not None and (has_no_grid or time.monotonic() >= deadline):
                    raise self._failure or self._error()
                if needs_user:
                    self._tell_end()

                time.sleep(_POLL_SECONDS)
                threads.check_stop()
        except KeyboardInterrupt:
            self._was_interrupted = True
            raise

    def _warn_of_root_end(self) -> None:
        current = self._renewal.current
        end = current.root_end if current.cert and not self._has_warned_of_root else None
        if end is not None and 0 < end - time.time() < _ROOT_NOTICE_SECONDS:
            self._has_warned_of_root = True
            log(f"the grid's root CA expires at {local_time(end)}, and Python can't connect after that; {ROOT_HINT}")

    def _tell_other_user(self) -> None:
        other = self._renewal.other_user
        told, self._told_user = self._told_user, other
        if other and other != told:
            own = self._renewal.current.name
            log(f"the context is now logged in as {other}; this client stays {own}, and a new one would be {other}")

    def _may_wait_for_user(self) -> bool:
        """A new login arrives in the files. The calls that clean up after Ctrl-C must not wait for it."""
        is_ending = self._was_interrupted or threads.is_interrupted() or threads.was_ended_by_interrupt()
        return self._cert_file is not None and not is_ending and not self._renewal.other_user

    def _find_token(self) -> Token | None:
        # A token that was given for the other user's login must not hide this user's in the environment.
        cert_file = None if self._renewal.other_user else self._cert_file
        return find_token(self._renewal.current.ca, cert_file, os.environ) or self._token

    def _try(self, token: Token, issue: Issue) -> None:
        tried, tried_at = self._tried
        is_urgent = self.is_needed and not self._is_futile
        if token == tried and time.monotonic() < tried_at + (_URGENT_PAUSE_SECONDS if is_urgent else _PAUSE_SECONDS):
            return

        shown = self._renewal.current
        try:
            # With the same key, only the certificate's file changes, and no reader sees half a login.
            issued = issue(token.ca, token.proof(shown.key))
            _check_identity(shown, issued)
        except errors.MillgridError as error:
            self._failure = error
            self._is_futile = isinstance(error, (errors.Refused, errors.IdentityError))
        else:
            self._renewal.renewed(shown, issued.chain.encode())
            self._failure = None
            self._is_futile = False
            if self.is_needed:
                self._failure = errors.IdentityError("a new login has ended too, so this machine's clock is ahead")
                self._is_futile = True
        self._tried = (token, time.monotonic())

    def _is_refused(self) -> bool:
        """Whether the current token has been tried, and can't work."""
        return self._is_futile and self._tried[0] == self._find_token()

    def _cause(self) -> str:
        return f", and the token doesn't renew it: {self._failure.message}" if self._failure else ""

    def _error(self) -> errors.MillgridError:
        window = self._renewal.current.window
        if window is None:
            return self._failure or errors.TimedOut("the login got no answer in time", hint="raise the timeout")
        message = f"your login ended at {local_time(window[1])}{self._cause()}"
        if other := self._renewal.other_user:
            message += f"; it was that of {self._renewal.current.name}, and its context is now logged in as {other}"
        return errors.IdentityError(message, hint=HINT, reason="LOGIN_ENDED")

    def _tell_end(self) -> None:
        with self._lock:
            # Another thread may have found a new login meanwhile.
            if not self.is_needed:
                return
            has_told, self._has_told_end = self._has_told_end, True
        if not has_told:
            log(f"{self._error().message}; jobs keep running, and this program waits; {HINT}")

    def _tell_resumed(self) -> None:
        with self._lock:
            has_told, self._has_told_end = self._has_told_end, False
            self._was_interrupted = False
        if has_told:
            log("you are logged in again; going on")


def find_token(ca: bytes, cert_file: Path | None, environ: Mapping[str, str]) -> Token | None:
    """The token that may continue a login to the grid of this CA. A token of another grid is never sent."""
    given = given_tokens.get(cert_file) if cert_file else None
    candidates = (given, tokens.parse(environ.get(tokens.VARIABLE, "")))
    return next((token for token in candidates if token and token.is_for(ca)), None)


def local_time(seconds: float) -> str:
    """A Unix time in the local zone, as the command line shows it."""
    return str(datetime.datetime.fromtimestamp(int(seconds)).astimezone())


def _check_identity(shown: Certificate, issued: identity.IssuedCertificate) -> None:
    """A program must never become another user halfway."""
    if shown.cert and issued.name != shown.name:
        raise errors.IdentityError(f"it belongs to {issued.name}, not to {shown.name}")
