"""A damaged file of a build cache costs only that cache: the client sends its files again."""

import pytest

from agent.build.builder.cache.mounts import CacheMounts
from shoal.common.clock import SystemClock
from tests.damage.file_damage import ALL_DAMAGES
from tests.integration.building.test_kept_contexts import Client, file, receive

pytestmark = pytest.mark.root

CACHE_FILES = ("cache.json", "files/listing", "files/tree.digests", "files/tree/a")
"""The kinds of file in the directory of one cache."""


async def opened(tmp_path):
    return await CacheMounts(tmp_path / "caches", SystemClock()).open()


@pytest.mark.parametrize("way", ALL_DAMAGES)
@pytest.mark.parametrize("name", CACHE_FILES)
async def test_build_gets_right_files_from_damaged_cache(tmp_path, name, way):
    origin = await receive(await opened(tmp_path), Client(file("a")))
    cache, right = origin.root.parents[1], origin.load_known().files_in(b"")
    damaged, listed_at = cache / name, (cache / "files/listing").stat().st_mtime_ns
    while damaged.stat().st_ctime_ns <= listed_at:  # the kernel's clock is coarse
        damaged.chmod(0o600)
    ALL_DAMAGES[way](damaged)

    origin = await receive(await opened(tmp_path), Client(file("a")))

    assert (origin.root / "a").read_bytes() == b"hi"
    assert origin.load_known().files_in(b"") == ({} if "digests" in name else right)
    assert len(list((tmp_path / "caches").iterdir())) == 1


async def test_whole_cache_survives_restart_of_agent(tmp_path):
    await receive(await opened(tmp_path), Client(file("a")))
    await receive(await opened(tmp_path), client := Client(file("a")))
    assert not client.requested
