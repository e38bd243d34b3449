"""Build steps cached on other managers: real stores, served over mutual TLS."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import override

import pytest
from msgspec.structs import replace

from agent.build.builder.cache.manager_caches import ManagerCaches
from agent.build.builder.cache.step_keys import OwnSteps
from agent.build.builder.cache.steps import BuildCache
from agent.images.image import Image
from agent.images.image_maker import ImageMaker
from agent.images.other_hosts import OtherHosts
from agent.images.registry.endpoints import Endpoint
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from shoal.common.pki.certificates import Role
from shoal.model.built_steps import BuiltStep
from tests.integration.agent.cluster import Lab
from tests.integration.building.test_cache import content, step
from tests.integration.images.test_compressed_layers import blob_of
from tests.integration.images.test_sharing import peer, tls
from tests.integration.images.test_store import opened
from tests.loopback import free_port

pytestmark = pytest.mark.root


class Managers(OtherHosts):
    """This host and another, which claims its steps under each of `addresses`."""

    def __init__(self, mine: ImageStore, theirs: ImageStore, endpoint: Endpoint) -> None:
        super().__init__(lambda: None)
        self.mine, self.theirs, self._endpoint = mine, theirs, endpoint
        self.addresses = ["up"]
        self.calls: list[str] = []
        mine.other_hosts = self

    @override
    async def built_steps(self) -> list[BuiltStep]:
        self.calls.append("list")
        steps = OwnSteps(self.theirs).newest()
        return [replace(built, address=at) for at in self.addresses for built in steps]

    @override
    def endpoint(self, address: str) -> Endpoint:
        self.calls.append(address)
        if address == "up":
            return self._endpoint
        return replace(self._endpoint, url=self._endpoint.url.with_port(free_port()))

    def cache(
        self, sources: list[Image] | None = None, *, disabled: bool = False
    ) -> BuildCache:
        maker = ImageMaker(self.mine, SystemClock())
        others = ManagerCaches(self.mine, maker)
        return BuildCache(
            self.mine, maker, sources, None, others, fresh={} if disabled else None
        )


@pytest.fixture
async def managers(tmp_path: Path) -> AsyncIterator[Managers]:
    mine, theirs = await opened(tmp_path / "mine"), await opened(tmp_path / "theirs")
    lab = Lab()
    async with peer(theirs, lab, "other") as endpoint:
        as_manager = tls(lab, "manager", Role.MANAGER)
        yield Managers(mine, theirs, replace(endpoint, peer_tls=as_manager))


async def run(store: ImageStore, writes: str, parent: Image | None = None) -> Image:
    draft = replace(step(parent, "run"), created="2020-01-01T00:00:00Z")
    return await ImageMaker(store, SystemClock()).make(draft, content(writes))


async def found(cache: BuildCache, parent: Image | None = None) -> str | None:
    image = await cache.find(parent, step(parent, "run"))
    return image.manifest_digest if image is not None else None


async def test_build_lists_steps_once_and_tries_unreachable_node_once(
    managers: Managers,
) -> None:
    first = await run(managers.theirs, "a")
    second = await run(managers.theirs, "b", first)
    managers.addresses = ["lost", "up"]
    cache = managers.cache()
    assert await found(cache) == first.manifest_digest
    assert await found(cache, first) == second.manifest_digest
    assert await found(cache, second) is None
    assert managers.calls == ["list", "lost", "up", "up"]


async def test_most_recently_built_result_wins(managers: Managers) -> None:
    mine, theirs = managers.mine, managers.theirs
    for store, writes in ((mine, "a"), (theirs, "b"), (mine, "c"), (theirs, "a"), (mine, "b")):
        last = await run(store, writes)
        assert await found(managers.cache()) == last.manifest_digest


async def test_step_with_damaged_layer_is_not_used(managers: Managers) -> None:
    own, newer = await run(managers.mine, "a"), await run(managers.theirs, "b")
    blob_of(managers.theirs, newer).write_bytes(blob_of(managers.mine, own).read_bytes())
    assert await found(managers.cache()) == own.manifest_digest


async def test_other_managers_are_skipped_for_no_cache_or_other_steps(
    managers: Managers,
) -> None:
    await run(managers.theirs, "a")
    assert await found(managers.cache(disabled=True)) is None
    assert await found(managers.cache(sources=[])) is None
    assert managers.calls == []
    for draft in (step(None, "run", user="other"), step(None, "walk")):
        assert await managers.cache().find(None, draft) is None
    assert "up" not in managers.calls


async def test_managers_agree_on_the_manifest_of_an_image_that_both_have(
    managers: Managers,
) -> None:
    own = await run(managers.mine, "a")
    draft = replace(step(None, "run"), created=own.history[-1].created or "")
    plain = await ImageMaker(managers.theirs, SystemClock()).remake(draft, [content("a")])
    assert (plain.id, plain.manifest_digest != own.manifest_digest) == (own.id, True)
    for _ in range(2):
        assert await found(managers.cache()) == plain.manifest_digest
    assert managers.calls.count("up") == 1


async def test_step_of_a_manager_stays_gzip_beside_a_plain_copy_of_its_layer(
    managers: Managers,
) -> None:
    await ImageMaker(managers.mine, SystemClock()).remake(step(None, "walk"), [content("a")])
    theirs = await run(managers.theirs, "a")
    assert await found(managers.cache()) == theirs.manifest_digest
