"""Machines that can't start Millgrid make way for others."""

from __future__ import annotations

import pytest
from emulator.shell import until

# Without the unit's pause of ten minutes.
AT_ONCE = "[Service]\nExecStart=\nExecStart=/bin/systemctl --no-block poweroff\n"


@pytest.mark.soak
def test_a_machine_that_cannot_be_prepared_powers_off_and_is_replaced(account):
    account.hardware.bake(account.programs)
    drop_in = account.hardware.memory / "image/etc/systemd/system/millgrid-give-up.service.d/at-once.conf"
    drop_in.parent.mkdir()
    drop_in.write_text(AT_ONCE)
    account.add_group("lab-cpu", user_data='role = "cook"')
    (first,) = account.launch("lab-cpu")

    until("the group has another machine", lambda: set(account.instances) - {first.id})
    assert first.id not in account.instances
    assert "invalid `role`" in next(account.logs.glob(f"*{first.id}.log")).read_text()
