"""A node whose blob is damaged keeps no other node from getting the image."""

import pytest

from agent.images.on_disk.settings import ImageSettings
from agent.images.registry.endpoints import Peers
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from tests.damage.file_damage import DAMAGES
from tests.integration.images.test_sharing import Lab, opened, peer
from tests.unit.agent.images.crafting import docker_archive, entry, pieces, sha, tar

pytestmark = pytest.mark.root


@pytest.mark.parametrize(
    ("way", "size"),
    [
        ("zeroed", 3_000_000),
        *(
            pytest.param(way, size, marks=pytest.mark.slow)
            for way, size in (("garbage", 10), ("cut", 5_000_000), ("unreadable", 10))
        ),
    ],
)
async def test_pull_continues_from_next_node_after_damaged_blob(tmp_path, way, size):
    lab, layer = Lab(), tar(entry("f", b"x" * size))
    sick, well = await opened(tmp_path / "sick"), await opened(tmp_path / "well")
    for store in (sick, well):
        [loaded] = await store.load(pieces(docker_archive(layer, tags=("made:1",))))
    DAMAGES[way](sick.blob_path(sha(layer)))
    mine = ImageStore(tmp_path / "mine", SystemClock(), ImageSettings(retry_seconds=0.01))
    await mine.open()
    async with peer(sick, lab, "sick", "me") as first, peer(well, lab, "well", "me") as second:
        name = f"nowhere.invalid/made@{loaded.image.manifest_digest}"
        await mine.pull(name, peers=Peers(endpoints=(first, second), made_here=True))
    assert mine.blob_path(sha(layer)).read_bytes() == layer
    assert sick.lost_blobs(loaded.image.id)
