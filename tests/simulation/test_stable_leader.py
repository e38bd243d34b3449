"""Packet loss does not change the leader."""

import asyncio

import pytest

from tests.simulation.network import LinkFaults
from tests.simulation.scripted import play, start_service
from tests.simulation.world import World


@pytest.mark.slow
@pytest.mark.parametrize(("loss", "delay"), [(0.03, 0.0005), (0.02, 0.15), (0.02, 0.3)])
def test_ten_minutes_of_packet_loss_change_no_leader_and_no_node(
    loss: float, delay: float
) -> None:
    async def script(world: World) -> None:
        await start_service(world)
        before = len(world.trace)
        world.network.set_faults(LinkFaults(delay=(delay, delay), loss=loss))
        await asyncio.sleep(600)
        signs = ("leader: ", ": down, ", "container of")
        assert [line for line in world.trace[before:] if any(s in line for s in signs)] == []

    play(3, script)
