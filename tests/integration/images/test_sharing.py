"""Image sharing between hosts: pulls from peers, and signatures."""

import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest
from msgspec.structs import replace
from yarl import URL

from agent.api.images.sharing import ImageSharingHandlers
from agent.images.image import Image
from agent.images.on_disk.blobs import BlobStore
from agent.images.on_disk.settings import ImageSettings
from agent.images.read_access import ReadAccess
from agent.images.registry.endpoints import Endpoint, Peers
from agent.images.sharing import offered_digest, required_digest
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import CurrentIdentity
from shoal.common.pki.image_tickets import Signers, Ticket, sign
from shoal.common.pki.tls import client_context, server_context
from shoal.model.errors import PermissionDenied, Unavailable
from shoal.model.ids import NodeID
from tests.integration.agent.cluster import Lab
from tests.integration.images.signing import ACCEPT, Signer, write_policy
from tests.integration.images.small_registry import Registry
from tests.integration.images.test_store import BASE, TOP, opened
from tests.loopback import free_port
from tests.unit.agent.images.crafting import docker_archive, entry, oci_image, pieces, sha, tar

pytestmark = pytest.mark.root


async def with_image(root: Path) -> tuple[ImageStore, Image]:
    """A store with one image that was loaded, not pulled."""
    store = await opened(root)
    await store.load(pieces(docker_archive(BASE, TOP, tags=("made:1",))))
    return store, store.find("made:1")


@asynccontextmanager
async def serving(
    store: ImageStore, lab: Lab, name: str, access: ReadAccess
) -> AsyncIterator[Endpoint]:
    """Serve a host's images and yield its endpoint for the worker `me`."""
    router = Router()
    router.bind_all(ImageSharingHandlers(store, access))
    port = free_port()
    context = server_context(CurrentIdentity(lab.identity(NodeID(name), Role.WORKER)))
    url = URL(f"https://127.0.0.1:{port}")
    async with (
        EngineServer(router) as server,
        server.listening("127.0.0.1", port, context, lambda _: None),
    ):
        yield Endpoint(url=url, is_mirror=True, peer_tls=tls(lab, "me"))


@asynccontextmanager
async def peer(
    store: ImageStore, lab: Lab, name: str, reader: str = "", soon: str = ""
) -> AsyncIterator[Endpoint]:
    """Serve a host, with the reader's ticket for `made:1` or the image `soon`."""
    signers = Signers(lab.identity(NodeID(name), Role.WORKER), frozenset({"manager"}))
    async with serving(store, lab, name, ReadAccess(lambda: signers, SystemClock())) as host:
        if not reader:
            yield host
            return
        ticket = Ticket(
            reader=reader,
            manifest=required_digest(soon) if soon else offered_digest(store, "made:1"),
            holder=name,
            address=host.url.authority,
            issued=SystemClock().now(),
        )
        yield replace(host, ticket=sign(ticket, lab.identity(NodeID("manager"), Role.MANAGER)))


def tls(lab: Lab, node: str, role: Role = Role.WORKER) -> ssl.SSLContext:
    context = client_context(lab.identity(NodeID(node), role))
    context.check_hostname = False
    return context


async def test_image_is_pulled_from_peers_without_a_registry(tmp_path: Path) -> None:
    lab = Lab()
    store, image = await with_image(tmp_path / "one")
    other, _ = await with_image(tmp_path / "two")
    async with (
        peer(store, lab, "one", "me") as first,
        peer(other, lab, "two") as refuses,
    ):
        mine = await opened(tmp_path / "mine")
        # the registry of this name does not exist
        pinned = f"nowhere.invalid/made@{image.manifest_digest}"
        pulled = await mine.pull(pinned, peers=Peers(endpoints=(refuses, first)))
        assert pulled.id == image.id
        assert mine.find(pinned).layers == image.layers
        assert len(await mine.layers(pulled.id)) == 2


async def test_range_of_large_blob_is_sent_without_reading_the_rest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, layer = await opened(tmp_path), tar(entry("large", b"x" * (1 << 20)))
    await store.load(pieces(docker_archive(layer, tags=("made:1",))))
    read, check = [], BlobStore.check
    monkeypatch.setattr(BlobStore, "check", lambda own, d: read.append(d) or check(own, d))
    async with peer(store, Lab(), "one", "me") as host, aiohttp.ClientSession() as session:
        headers = {"Authorization": f"Bearer {host.ticket}", "Range": "bytes=1048000-"}
        url = host.url / f"v2/image/blobs/{sha(layer)}"
        async with session.get(url, headers=headers, ssl=host.peer_tls) as response:
            assert (response.status, await response.read()) == (206, layer[1048000:])
    assert sha(layer) not in read


async def test_peer_failure_during_a_pull_leaves_no_image(tmp_path: Path) -> None:
    lab = Lab()
    store, image = await with_image(tmp_path / "one")
    manifest, _ = store.manifest_and_config(image.id)
    store.blob_path(manifest.layers[0].digest).unlink()
    mine = ImageStore(tmp_path / "mine", SystemClock(), ImageSettings(retry_seconds=0.01))
    await mine.open()
    pinned = f"nowhere.invalid/made@{image.manifest_digest}"
    async with peer(store, lab, "one", "me") as first:
        with pytest.raises(Unavailable, match=r"nowhere\.invalid"):
            await mine.pull(pinned, peers=Peers(endpoints=(first,)))
    assert mine.list() == ()


async def test_signatures_are_pulled_from_the_peer_with_the_image(tmp_path: Path) -> None:
    lab, registry, signer = Lab(), Registry(), Signer(tmp_path / "cosign.pub")
    manifest, registry.blobs = oci_image(BASE)
    registry.put("1", manifest)
    policy = tmp_path / "policy.json"
    write_policy(policy, default=signer.rule())
    first, second, mine = [
        ImageStore(tmp_path / name, SystemClock(), ImageSettings(policy=str(policy)))
        for name in ("first", "second", "mine")
    ]
    for store in (first, second, mine):
        await store.open()
    async with registry.serving() as host:
        signer.sign(registry, sha(manifest), f"{host}/made")
        await first.pull(f"{host}/made:1")
    await first.tag(f"{host}/made:1", "made:1")
    pinned = f"{host}/made:1@{sha(manifest)}"  # its registry is gone
    async with peer(first, lab, "first", "me") as endpoint:
        await mine.pull(pinned, peers=Peers(endpoints=(endpoint,)))
        await mine.trust.check(pinned)
    write_policy(policy, default=ACCEPT)
    await second.load(pieces(docker_archive(TOP, tags=("made:1",))))
    write_policy(policy, default=signer.rule())
    async with peer(second, lab, "second", "me") as endpoint:
        own = f"made:1@{second.find('made:1').manifest_digest}"
        with pytest.raises(PermissionDenied, match="needs a signature by cosign"):
            await mine.pull(f"{host}/{own}", peers=Peers(endpoints=(endpoint,)))


async def test_signatures_missing_on_the_peer_are_pulled_from_the_registry(
    tmp_path: Path,
) -> None:
    lab, registry = Lab(), Registry()
    one, two = Signer(tmp_path / "one.pub"), Signer(tmp_path / "two.pub")
    manifest, registry.blobs = oci_image(BASE)
    registry.put("1", manifest)
    policy = tmp_path / "policy.json"
    first, mine = [
        ImageStore(tmp_path / name, SystemClock(), ImageSettings(policy=str(policy)))
        for name in ("first", "mine")
    ]
    await first.open()
    await mine.open()
    async with registry.serving() as host:
        write_policy(policy, default=one.rule())
        one.sign(registry, sha(manifest), f"{host}/made")
        await first.pull(f"{host}/made:1")
        await first.tag(f"{host}/made:1", "made:1")
        write_policy(policy, default=[*one.rule(), *two.rule()])
        two.sign(registry, sha(manifest), f"{host}/made")
        async with peer(first, lab, "first", "me") as endpoint:
            await mine.pull(f"{host}/made@{sha(manifest)}", peers=Peers(endpoints=(endpoint,)))
    await mine.trust.check(f"{host}/made@{sha(manifest)}")
