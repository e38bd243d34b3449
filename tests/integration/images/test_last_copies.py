"""Removal of images that are in no registry: the last copy requires force."""

from collections.abc import Collection
from pathlib import Path
from types import SimpleNamespace

import pytest

from agent.api.images.handlers import ImageHandlers
from agent.image_cleanup.garbage_collection import MIN_AGE
from agent.image_cleanup.prune_forecast import kept_by_prune
from agent.images.image import Image
from agent.images.other_hosts import LastCopies
from agent.images.registry.endpoints import Endpoint
from agent.images.sharing import offered_digest
from shoal.common.engine_http.query import Filters
from shoal.common.pki.image_tickets import Signers
from shoal.model.built_steps import BuiltStep
from shoal.model.errors import Conflict, NotFound, Unavailable
from tests.integration.images.test_image_garbage_collection import Host

pytestmark = pytest.mark.root


class Cluster:
    """Fake managers: other nodes have `elsewhere`, and service `web` needs every image."""

    def __init__(self, host: Host) -> None:
        self._store = host.store
        self.elsewhere: set[str] = set()
        self.spares: set[str] = set()
        self.scheduled: set[str] = set()
        self.is_silent = False
        self.can_rely = True

    async def last_copies(self, digests: Collection[str], *, with_spares: bool) -> LastCopies:
        if self.is_silent:
            raise Unavailable("no manager answers")
        for digest in digests:
            try:
                offered_digest(self._store, f"image@{digest}")
            except NotFound:
                self.can_rely = False
        dispensable = self.elsewhere - self.spares if with_spares else self.elsewhere
        return {digest: ("web",) for digest in digests if digest not in dispensable}

    async def needed_digests(self, digests: Collection[str]) -> set[str]:
        return set(digests)

    async def kept_ready(self, digests: Collection[str]) -> set[str]:
        return self.scheduled.intersection(digests)

    def cluster_id(self) -> str:
        return "cluster"

    async def named_uploads(self, digests: Collection[str]) -> dict[str, bool]:
        return dict.fromkeys(digests, True)

    async def is_elsewhere(self, digest: str) -> bool:
        return digest in self.elsewhere

    async def describe(self, name: str) -> None:
        raise NotImplementedError(name)

    async def built_steps(self) -> list[BuiltStep]:
        return []

    def endpoint(self, address: str) -> Endpoint:
        raise NotImplementedError(address)

    def signers(self) -> Signers:
        raise NotImplementedError

    async def pull(self, name: str, auth: object = None, **_: bool) -> Image:
        raise NotFound(name)


@pytest.fixture
async def host(tmp_path: Path) -> Host:
    made = Host(tmp_path / "images")
    await made.store.open()
    await made.caches.open()
    return made


@pytest.fixture
def cluster(host: Host) -> Cluster:
    made = Cluster(host)
    host.store.other_hosts.find_cluster = lambda: made
    return made


async def test_full_disk_deletes_images_that_other_nodes_have(
    host: Host, cluster: Cluster
) -> None:
    digests = []
    for name in ("a", "b"):
        await host.have(name, pulled=False)
        digests.append(host.store.find(f"{name}:1").manifest_digest)
    await host.have("c", pulled=False)
    for name in ("a:1", "b:1"):  # move the tag to another image
        await host.store.tag("c:1", name)
    cluster.elsewhere = {digests[0]}
    host.clock.time += MIN_AGE
    await host.collector.check()
    left = {image.manifest_digest for image in host.store.list()}
    assert left == {digests[1], host.store.find("c:1").manifest_digest}


async def test_full_disk_keeps_the_image_of_a_cron_job(host: Host, cluster: Cluster) -> None:
    for name in ("report", "other"):
        await host.have(name, pulled=True)
    (report,) = (image for image in host.store.list() if "report" in image.names[0])
    cluster.scheduled = {report.manifest_digest}
    cluster.elsewhere = {image.manifest_digest for image in host.store.list()}
    host.clock.time += MIN_AGE
    await host.collector.check()
    assert [image.id for image in host.store.list()] == [report.id]


async def test_full_disk_keeps_a_built_image_that_a_failover_needs(
    host: Host, cluster: Cluster
) -> None:
    for name in ("db", "other"):
        await host.have(name, pulled=False)
    db = host.store.find("db:1")
    await host.store.tag("other:1", "db:1")  # a copy from another node has no tag either
    cluster.scheduled = cluster.elsewhere = {db.manifest_digest}
    host.clock.time += MIN_AGE
    await host.collector.check()
    assert db.id in [image.id for image in host.store.list()]


async def test_prune_keeps_the_image_of_a_cron_job(host: Host, cluster: Cluster) -> None:
    report, _ = [await host.have(name, pulled=True) for name in ("report", "other")]
    cluster.scheduled = {host.store.find(report).manifest_digest}
    cluster.elsewhere = {image.manifest_digest for image in host.store.list()}
    handlers = ImageHandlers(host.store, SimpleNamespace(events=host.events), host.clock)
    everything = Filters({"dangling": ("false",)})
    call = SimpleNamespace(filters=lambda _: everything, json=lambda body: body)
    await handlers.prune(call)
    assert [image.id for image in host.store.list()] == [report]
    cluster.scheduled = set()
    await handlers.prune(call)
    assert host.store.list() == ()


async def test_last_copy_is_removed_only_with_force(host: Host, cluster: Cluster) -> None:
    await host.have("made", pulled=False)
    await host.store.tag("made:1", "made:2")
    image = host.store.find("made:1")
    assert await host.removal.remove_unused(image) == []
    assert host.names() == {"made:1", "made:2"}
    await host.removal.remove("made:2")  # only removes a tag
    with pytest.raises(Conflict, match=r"must be forced.*service web needs it"):
        await host.removal.remove("made:1")
    cluster.is_silent = True
    with pytest.raises(Conflict, match="cannot check with a manager"):
        await host.removal.remove("made:1")
    cluster.is_silent = False
    removed = await host.removal.remove("made:1", force=True)
    assert "new tasks of service web cannot start" in removed[-1][1]
    assert host.store.list() == ()


async def test_second_copy_is_removed_only_with_force(host: Host, cluster: Cluster) -> None:
    await host.have("made", pulled=False)
    image = host.store.find("made:1")
    cluster.elsewhere = cluster.spares = {image.manifest_digest}
    assert (await kept_by_prune(host.store, host.removal, 5)).ids == {image.id}
    assert await host.removal.remove_unused(image) == []
    for name in ("made:1", image.id.removeprefix("sha256:")[:12]):
        with pytest.raises(Conflict, match=r"must be forced.*service web needs it"):
            await host.removal.remove(name)
    removed = await host.removal.remove("made:1", force=True)
    assert "cannot start" not in removed[-1][1]
    assert host.store.list() == ()


async def test_image_being_removed_is_not_offered_to_other_nodes(
    host: Host, cluster: Cluster
) -> None:
    await host.have("made", pulled=False)
    cluster.elsewhere = {host.store.find("made:1").manifest_digest}
    await host.removal.remove("made:1")
    assert not cluster.can_rely
