"""A test that takes the fixture `account` runs in a pytest of its own, inside the emulator's container."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest
from emulator import container

#: How much of each machine's log a failure shows, in characters.
LOG_TAIL = 3000
EXIT_CODE = pytest.StashKey[int]()


@pytest.fixture
def account(tmp_path):
    """An empty account whose instances boot: `emulator.account.Account`."""
    if not container.is_inside():
        if missing := container.missing():
            pytest.skip(f"the emulated AWS needs {', '.join(missing)}")
        return None
    from emulator.account import Account

    return Account(Path(os.environ["MILLGRID_EMULATOR_LOGS"]))


@pytest.fixture
def laptop(account):
    from laptop import Laptop

    return account and Laptop(account)


def pytest_pyfunc_call(pyfuncitem):
    if container.is_inside() or "account" not in pyfuncitem.fixturenames:
        return None
    logs = pyfuncitem.funcargs["tmp_path"] / "logs"
    command = ["env", f"MILLGRID_EMULATOR_LOGS={logs}", sys.executable, "-m", "pytest", "-p", "no:cacheprovider"]
    code = container.call([*command, "-qs", "--tb=short", "-m", "", f"{pyfuncitem.path}::{pyfuncitem.name}"])
    if code != 0:
        tails = [f"{log.name}:\n{log.read_text(errors='replace')[-LOG_TAIL:]}" for log in sorted(logs.glob("*"))]
        pytest.fail("\n".join([*tails, "the story failed; its output follows"]), pytrace=False)
    return True


def pytest_sessionfinish(session, exitstatus):
    session.config.stash[EXIT_CODE] = exitstatus


def pytest_unconfigure(config):
    if container.is_inside():
        # The emulator's threads still serve, and would fail while the interpreter shuts down.
        sys.stdout.flush()
        os._exit(config.stash.get(EXIT_CODE, 1))
