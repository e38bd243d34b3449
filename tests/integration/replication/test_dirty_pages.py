"""A mounted volume has a limited share of the host's dirty pages; `tests/machine` shows why."""

from pathlib import Path

import pytest

from shoal.common.linux.loop_devices import device_of
from tests.contract.data_path_nodes import SIZE, UID, promote, real_nodes
from tests.tools import UNSUPPORTED

pytestmark = pytest.mark.root


async def test_limit_lasts_as_long_as_the_mount(tmp_path: Path) -> None:
    async with real_nodes(tmp_path) as (node, _):
        await node.copy.create(SIZE)
        for end in (node.copy.unmount, node.copy.kill):
            await (node.copy.mount() if end == node.copy.kill else promote(node))
            (engine,) = (node.run / UID).glob("engine-*")
            settings = Path("/sys/block", device_of(engine / "disk"), "bdi")
            if not (settings / "strict_limit").exists():
                pytest.skip(f"{UNSUPPORTED}: needs Linux 6.2")
            files = settings / "max_ratio", settings / "strict_limit"
            assert [int(file.read_text()) for file in files] == [10, 1]
            await end()
            limits = [int(file.read_text()) for file in files]
            is_reused = (settings.parent / "loop").exists()  # by a test that runs beside this
            assert limits == [100, 0] or is_reused
