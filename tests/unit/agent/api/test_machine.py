"""The agent's handler of the leader's order to reboot."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from agent.api.machine import MachineHandlers
from shoal.model.api.reboots import RebootOrder
from shoal.model.errors import FailedPrecondition
from shoal.model.shutdowns import MachineReport


async def order(handlers: MachineHandlers, boot_id: str) -> None:
    async def body(_: object) -> RebootOrder:
        return RebootOrder(boot_id=boot_id)

    await handlers.reboot(SimpleNamespace(body=body, empty=lambda status: status))


async def test_order_reboots_only_its_boot_and_only_once_unless_it_was_refused() -> None:
    attempts = []

    async def reboot() -> None:
        attempts.append(True)
        if len(attempts) == 1:
            raise FailedPrecondition("systemd refuses")

    handlers = MachineHandlers(lambda: MachineReport(boot_id="b2"), reboot, AsyncMock())
    for boot_id in ("", "b1"):
        await order(handlers, boot_id)
    assert not attempts
    with pytest.raises(FailedPrecondition):
        await order(handlers, "b2")
    for _ in range(2):
        await order(handlers, "b2")
    assert len(attempts) == 2
