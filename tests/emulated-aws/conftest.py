"""Every test here runs in a network namespace that has only loopback."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from emulator import isolation

# Before pytest starts its workers, which inherit the user namespace, and before any thread starts.
try:
    isolation.isolate()
    UNISOLATED = None
except OSError as error:
    UNISOLATED = f"it needs CAP_SYS_ADMIN and CAP_NET_ADMIN, or user namespaces: {error}"


@pytest.fixture(autouse=True, scope="session")
def isolated() -> None:
    if UNISOLATED:
        pytest.skip(UNISOLATED)


@pytest.fixture
def aws() -> Iterator[object]:
    """An empty account without machines: `emulator.cloud.Cloud`."""
    from emulator.cloud import Cloud

    with Cloud() as cloud:
        yield cloud
