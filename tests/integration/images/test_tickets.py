"""Tests for manager-issued image tickets, against a real host whose clock is years behind."""

import asyncio
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.images.pull.shared_pulls import PartialImage
from agent.images.read_access import ReadAccess
from agent.images.registry.endpoints import Endpoint, Peers
from agent.images.store import ImageStore
from manager.agents.connector import AgentConnection
from manager.ca.authority import ClusterAuthority
from manager.images.hosts import ImageHosts
from manager.images.locations import ImageLocations
from manager.store.memory import Memory
from proto.images_pb2 import FindImageRequest
from shoal.common.clock import SystemClock
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import CurrentIdentity
from shoal.common.pki.image_tickets import LIFETIME, Signers
from shoal.model.ids import NodeID
from tests.builders import make_node
from tests.integration.agent.cluster import Lab
from tests.integration.images.test_relay import get
from tests.integration.images.test_sharing import serving, tls, with_image
from tests.integration.images.test_store import TOP, opened
from tests.unit.agent.images.crafting import docker_archive, pieces, sha

pytestmark = pytest.mark.root


class Holder:
    """A host with `made:1`. Also acts as its clock and the manager's connector to it."""

    endpoint: Endpoint

    def __init__(self, store: ImageStore) -> None:
        self.store, self.image, self.lab = store, store.find("made:1"), Lab()
        self.time = datetime(2020, 1, 1, tzinfo=UTC)
        own = self.lab.identity(NodeID("holder"), Role.MANAGER)
        self.signers = Signers(own, frozenset({"m1", "m2"}))

    def now(self) -> datetime:
        return self.time

    def access(self) -> ReadAccess:
        return ReadAccess(lambda: self.signers, self)

    async def connect(self, node: NodeID) -> AgentConnection:
        url, context = self.endpoint.url, self.endpoint.peer_tls
        return AgentConnection(*await asyncio.open_connection(url.host, url.port, ssl=context))

    def hosts(self) -> ImageHosts:
        view, node = Memory(), make_node("holder")
        view.put(replace(node, addr="127.0.0.1", spec=replace(node.spec, role="manager")))
        return ImageHosts(view, self, 1)

    async def ticket(self, signer: str = "m1", role: Role = Role.MANAGER) -> str:
        identity = CurrentIdentity(self.lab.identity(NodeID(signer), role))
        manager = ImageLocations(self.hosts(), identity, lambda: asyncio.sleep(0))
        found = await manager.find(FindImageRequest(image="made:1"), NodeID("me"))
        return found.tickets[found.addresses[0]]

    async def gives(self, ticket: str, digest: str = "", at: Endpoint | None = None) -> bool:
        endpoint = replace(at or self.endpoint, ticket=ticket)
        status, _ = await get(endpoint, f"/v2/made/blobs/{digest or self.image.id}")
        assert status in (200, 403)
        return status == 200


@pytest.fixture
async def holder(tmp_path: Path) -> AsyncIterator[Holder]:
    made = Holder((await with_image(tmp_path / "holder"))[0])
    async with serving(made.store, made.lab, "holder", made.access()) as made.endpoint:
        yield made


async def test_ticket_is_limited_to_one_node_one_manifest_and_its_lifetime(
    holder: Holder,
) -> None:
    await holder.store.load(pieces(docker_archive(TOP, tags=("other:1",))))
    ticket = await holder.ticket()
    assert await holder.gives(ticket)
    assert not await holder.gives("")
    assert not await holder.gives(ticket, holder.store.find("other:1").id)
    other = replace(holder.endpoint, peer_tls=tls(holder.lab, "other"))
    assert not await holder.gives(ticket, at=other)
    holder.time += LIFETIME
    assert not await holder.gives(ticket)


async def test_ticket_survives_restart_and_is_valid_on_one_host(holder: Holder) -> None:
    ticket = await holder.ticket()
    async with serving(holder.store, holder.lab, "holder", holder.access()) as restarted:
        assert await holder.gives(ticket, at=restarted)
    holder.signers = replace(holder.signers, own=holder.lab.identity(NodeID("w"), Role.WORKER))
    assert not await holder.gives(ticket)


async def test_only_tickets_signed_by_current_managers_are_accepted(holder: Holder) -> None:
    good = await holder.ticket()
    holder.time += timedelta(seconds=1)
    changed = (await holder.ticket()).partition(".")[0] + "." + good.partition(".")[2]
    by_others = await holder.ticket("m1", Role.WORKER), await holder.ticket("demoted")
    for bad in (*by_others, changed, good[:-9], "..", "x", "ä.ö.ü"):
        assert not await holder.gives(bad)
    demoted = replace(holder.endpoint, peer_tls=tls(holder.lab, "demoted", Role.MANAGER))
    assert not await holder.gives("", at=demoted)

    holder.lab.authority = ClusterAuthority.create(SystemClock().now())
    of_new_root = await holder.ticket()
    assert (await holder.gives(good), await holder.gives(of_new_root)) == (True, False)
    rotated = holder.lab.identity(NodeID("holder"), Role.MANAGER)
    holder.signers = replace(holder.signers, own=rotated)
    assert (await holder.gives(good), await holder.gives(of_new_root)) == (False, True)


async def test_pull_renews_rejected_ticket(holder: Holder, tmp_path: Path) -> None:
    source = replace(holder.endpoint, ticket=await holder.ticket(), renew_ticket=holder.ticket)
    holder.time += LIFETIME
    mine, peers = await opened(tmp_path / "mine"), Peers(endpoints=(source,), made_here=True)
    pulled = await mine.pull(f"made@{holder.image.manifest_digest}", peers=peers)
    assert pulled.id == holder.image.id


async def test_layer_is_offered_if_stored_or_its_pull_started_earlier(holder: Holder) -> None:
    stored, coming, under_way = holder.image.layers[0], sha(b"a"), holder.store.puller.under_way
    with under_way.pulling("image"):
        under_way.found("image", PartialImage(documents={}, layers={coming: 1}, since=5))
        for since, offered in ((5, [stored]), (6, [stored, coming])):
            found = await holder.hosts().with_layers(
                [stored, coming, sha(b"")], NodeID("me"), since
            )
            assert [layer.digest for layer in found] == offered
