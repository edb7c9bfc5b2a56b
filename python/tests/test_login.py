"""Logins from Python. The command line is the oracle for the files that they write."""

from __future__ import annotations

import base64
import contextlib
import datetime
import fcntl
import json
import os
import sys
from functools import partial
from pathlib import Path

import millgrid
import pytest
from logins import Program, User, new_token, until
from millgrid._base._wire import identity
from millgrid._connection import tokens

OWN_SETTINGS = '# mine\ncurrent = "old" # too\n\n[context.lab]\nqueue = "default" # fast\n'


@pytest.fixture(scope="module")
def token(client: millgrid.DevClient) -> str:
    return new_token(client.grid, "ann")


def test_both_clients_write_the_same_context_and_use_the_others(
    client: millgrid.DevClient, token: str, tmp_path: Path
) -> None:
    program = client.grid.program
    by_python, by_program = User(tmp_path / "python"), User(tmp_path / "program")
    for user in (by_python, by_program):
        (user.home / ".config/millgrid").mkdir(parents=True)
        (user.home / ".config/millgrid/config.toml").write_text(OWN_SETTINGS)
    # As PowerShell writes it.
    (by_python.home / "token.txt").write_text(f"{token}\r\n", encoding="utf-16")

    by_python.module("--context", "lab", "login", "--token-file", "token.txt")
    by_program.run(program, "--context", "lab", "login", "--token", token)

    def stored(user: User, name: str) -> bytes:
        return (user.home / ".config/millgrid" / name).read_bytes().replace(bytes(user.home), b"~")

    for name in ("config.toml", "identity/lab/ca.pem"):
        assert stored(by_python, name) == stored(by_program, name)
    assert (by_python.home / ".config/millgrid/identity/lab/key.pem").stat().st_mode & 0o777 == 0o600

    for user in (by_python, by_program):
        assert "token:ann" in user.module("whoami").stdout
        assert "token:ann" in user.run(program, "whoami").stdout

    by_program.module("logout")
    by_python.run(program, "logout")
    for user in (by_python, by_program):
        assert not (user.home / ".config/millgrid/identity/lab").exists()
        assert b"lab" not in stored(user, "config.toml")


def test_the_function_logs_in_and_says_when_the_login_ends(token: str, tmp_path: Path) -> None:
    script = f"""
login = millgrid.login({token!r})
you = millgrid.Client().whoami()
assert (login.context, login.login_end_time) == ("grid", you.login_end_time)
print(you.name, you.roles[0][0], you.login_end_time.isoformat())
"""
    name, role, end = User(tmp_path / "ann").python(script).split()

    left = datetime.datetime.fromisoformat(end) - datetime.datetime.now(datetime.timezone.utc)
    assert (name, role) == ("token:ann", "submitter")
    assert datetime.timedelta(days=6) < left <= datetime.timedelta(days=7)


def test_the_variable_is_enough_and_never_overrides_a_configured_grid(
    client: millgrid.DevClient, token: str, tmp_path: Path
) -> None:
    user = User(tmp_path / "bob", MILLGRID_TOKEN=new_token(client.grid, "bob", "--uses", "1"))
    script = "print(millgrid.Client().submit(['true']).wait().state, millgrid.Client().whoami().name)"

    assert user.python(script) == "succeeded token:bob\n"
    assert not (user.home / ".config").exists()

    user.module("login", "--token", token)
    assert user.python(script) == "succeeded token:ann\n"


def altered(token: str, **fields: object) -> str:
    parsed = tokens.read(token)
    original = {"endpoints": parsed.endpoints, "authorities": parsed.authorities, "secret": parsed.secret}
    message = identity.JoinToken(**{**original, **fields})  # type: ignore[arg-type]
    return "mg1." + base64.urlsafe_b64encode(message.SerializeToString()).decode().rstrip("=")


def test_a_login_fails_as_that_of_the_command_line_does(client: millgrid.DevClient, token: str, tmp_path: Path) -> None:
    user = User(tmp_path / "ann")
    program = client.grid.program
    user.run(program, "cluster", "init-ca", "--out", "other")
    other_ca = base64.b64decode("".join((user.home / "other/ca.pem").read_text().splitlines()[1:-1]))

    for words, code, problem in [
        (["--token", token[:-8]], 2, "invalid or incomplete"),
        (["--token", token, "--context", "../x"], 2, "can't be a context's name"),
        (["--token", altered(token, secret=bytes(32))], 4, "token"),
        (["--token", altered(token, authorities=[other_ca])], 4, "not accepted by this CA"),
    ]:
        assert problem in user.run(program, "login", *words, code=code).stderr
        assert problem in user.module("login", *words, code=code).stderr
    assert not (user.home / ".config").exists()


def test_the_command_line_says_when_the_login_ends(client: millgrid.DevClient, token: str, tmp_path: Path) -> None:
    user = User(tmp_path / "ann")
    end = user.python(f"print(millgrid.login({token!r}).login_end_time.strftime('%FT%TZ'), end='')")

    assert json.loads(user.run(client.grid.program, "whoami", "-o", "json").stdout)["login_end_time"] == end
    assert user.module("whoami").stdout == user.run(client.grid.program, "whoami").stdout


def test_whoami_before_a_login_names_the_command(tmp_path: Path) -> None:
    assert "`python -m millgrid login`" in User(tmp_path / "ann").module("whoami", code=2).stderr


def test_a_file_in_place_of_the_token_names_its_option(tmp_path: Path) -> None:
    user = User(tmp_path / "ann")
    (user.home / "ann.token").touch()

    assert "`token_file=` or `--token-file`" in user.module("login", "--token", "ann.token", code=2).stderr


def test_logins_of_both_clients_take_turns(client: millgrid.DevClient, token: str, tmp_path: Path) -> None:
    user = User(tmp_path / "ann")
    lock = user.home / ".config/millgrid/.lock"
    lock.parent.mkdir(parents=True)
    programs = [[client.grid.program], [sys.executable, "-m", "millgrid"]]

    def is_waiting(login: Program) -> bool:
        assert login.process.poll() is None, login.output()
        with contextlib.suppress(OSError):
            return str(lock) in map(os.readlink, Path(f"/proc/{login.process.pid}/fd").iterdir())
        return False

    with contextlib.ExitStack() as stack:
        with lock.open("w") as held:
            fcntl.flock(held, fcntl.LOCK_EX)
            logins = []
            for number, program in enumerate(reversed(programs)):
                words = [*program, "--context", f"lab{number}", "login", "--token", token]
                logins.append(stack.enter_context(user.start(f"login{number}", *words)))
                until(partial(is_waiting, logins[-1]))
            assert not lock.with_name("identity").exists()

        for login in logins:
            login.succeeds()

    for number, program in enumerate(programs):
        assert "token:ann" in user.run(*program, "--context", f"lab{number}", "whoami").stdout
