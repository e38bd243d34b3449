"""Only nodes with nearly full disks measure them, and rarely."""

import asyncio

import msgspec

from manager.monitoring.disk_surveys import DiskSurveys
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.usage import Capacity, HostDisk
from tests.simulation.virtual_time import run_virtually


def test_node_is_asked_again_after_a_change_or_a_long_time() -> None:
    asked, used = [], {"full": 950, "roomy": 100}

    async def ask(node, _target, _headers):
        asked.append(node)
        return 200, msgspec.json.encode(HostDisk(disk=Capacity(used=used[node], total=1000)))

    async def run() -> None:
        surveys = DiskSurveys(ask)
        steps = (
            (0, 950, 1),
            (100, 950, 1),
            (0, 990, 2),
            (10, 920, 2),
            (600, 990, 3),
            (0, 1, 3),
        )
        for seconds, used["full"], requests in steps:
            await asyncio.sleep(seconds)
            usages = {
                node: HostUsage(disk_bytes=1000, free_disk_bytes=1000 - taken)
                for node, taken in used.items()
            }
            await surveys.update(usages, usages)
            assert asked == ["full"] * requests
        assert not surveys.found

    run_virtually(run())
