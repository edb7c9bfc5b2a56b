"""The warning for memory growth that can never happen."""

from __future__ import annotations

import millgrid
import pytest


def test_memory_growth_without_retries_gets_a_warning(client: millgrid.Client) -> None:
    with pytest.warns(UserWarning, match="without `retries`"):
        client.submit("true", mem="64M", mem_growth=2).wait(60)
