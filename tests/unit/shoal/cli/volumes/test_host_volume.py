"""How long `shoal volume` waits for services: as long as their own settings allow."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, cast

import pytest

from shoal.cli.client.api import Client
from shoal.cli.volumes.host_volume import HostVolume, services_stopped, wait_for_reboots
from shoal.model.api.volume_transfer import HoldRequest, HoldStatus, VolumePlace
from shoal.model.errors import Unavailable
from tests.simulation.virtual_time import run_virtually


class SlowManager:
    """A service that takes ten minutes to stop or start; its settings may allow that."""

    def __init__(self, *, is_allowed: bool) -> None:
        self._is_allowed = is_allowed

    async def call(self, *_: object, **__: object) -> HoldStatus:
        return HoldStatus(id="h", stopped=self._is_done(), stop_seconds=900 * self._is_allowed)

    async def get(self, *_: object, **__: object) -> list[VolumePlace]:
        place = VolumePlace(
            node_id="n1",
            hostname="w1",
            is_claimed=True,
            waiting=() if self._is_done() else ("db: starting",),
            is_starting=self._is_allowed,
        )
        return [place]

    async def send(self, *_: object, query=None) -> None:
        return

    def _is_done(self) -> bool:
        return asyncio.get_running_loop().time() >= 600


async def stop(client: Client) -> None:
    async with services_stopped(client, HoldRequest(volumes=("data",), source="n1")):
        return


async def start(client: Client) -> None:
    await HostVolume(client, "data", "n1", "w1").wait_for_services()


@pytest.mark.parametrize("wait", [stop, start])
def test_volume_command_waits_for_slow_service_but_not_stuck_one(
    wait: Callable[[Client], Coroutine[Any, Any, None]],
) -> None:
    run_virtually(wait(cast("Client", SlowManager(is_allowed=True))))
    with pytest.raises(Unavailable):
        run_virtually(wait(cast("Client", SlowManager(is_allowed=False))))


def test_move_waits_for_as_long_as_a_reboot_is_ahead(
    capsys: pytest.CaptureFixture[str],
) -> None:
    class Rebooting:
        async def call(self, *_: object, **__: object) -> HoldStatus:
            is_over = asyncio.get_running_loop().time() >= 1200
            return HoldStatus(id="", stopped=False, waits_for="" if is_over else "w2")

    async def wait() -> float:
        await wait_for_reboots(cast("Client", Rebooting()), HoldRequest(volumes=("data",)))
        return asyncio.get_running_loop().time()

    assert run_virtually(wait()) >= 1200
    assert capsys.readouterr().err == "Waiting for w2.\n"
