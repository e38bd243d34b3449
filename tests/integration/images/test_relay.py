"""Pulls relayed through a manager, or from several hosts at once."""

import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace
from yarl import URL

from agent.api.images.relay import READER_HEADER
from agent.cluster.tasks.image_fetching import NodeImages
from agent.images.registry.connection import Connection, Request, open_session
from agent.images.registry.endpoints import Endpoint, Peers, RegistrySettings
from agent.images.registry.errors import RegistryError
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.ids import NodeID
from tests.integration.agent.cluster import Lab
from tests.integration.images.small_registry import Registry
from tests.integration.images.test_sharing import peer, tls, with_image
from tests.integration.images.test_store import BASE, TOP, opened
from tests.unit.agent.images.crafting import oci_image, sha

pytestmark = pytest.mark.root


async def get(endpoint: Endpoint, path: str, **headers: str) -> tuple[int, bytes]:
    async with open_session() as session:
        connection = Connection(session, (endpoint,), RegistrySettings())
        try:
            async with connection.ask(Request(path=path, headers=headers)) as response:
                return response.status, await response.read()
        except RegistryError as error:
            return error.status, b""


@asynccontextmanager
async def relay_to(holder: Endpoint, lab: Lab, root: Path) -> AsyncIterator[Endpoint]:
    """A relaying manager, with the ticket for the node that has the image."""
    store, address = await opened(root), holder.url.authority
    manager = CurrentIdentity(lab.identity(NodeID("manager"), Role.MANAGER))
    store.other_hosts.find_cluster = lambda: NodeImages(store, manager, tuple, tuple)
    async with peer(store, lab, "manager") as endpoint:
        yield replace(endpoint, holder=address, ticket=holder.ticket)


async def test_relay_enforces_the_same_access_as_a_direct_read(tmp_path: Path) -> None:
    lab, mine = Lab(), await opened(tmp_path / "mine")
    store, image = await with_image(tmp_path / "one")
    config = f"/v2/made/blobs/{image.id}"
    async with (
        peer(store, lab, "one", "me") as holder,
        relay_to(holder, lab, tmp_path / "manager") as relay,
    ):
        peers = Peers(endpoints=(relay,), made_here=True)
        assert (await mine.pull(f"made@{image.manifest_digest}", peers=peers)).id == image.id
        rest = store.blob_path(image.id).read_bytes()[5:]
        assert await get(relay, config, Range="bytes=5-") == (206, rest)
        for endpoint in (relay, holder):
            assert await get(replace(endpoint, ticket=""), config) == (403, b"")
            as_node = replace(endpoint, peer_tls=tls(lab, "other"))
            assert await get(as_node, config, **{READER_HEADER: "me"}) == (403, b"")
        assert await get(replace(relay, holder=relay.url.authority), config) == (403, b"")
        assert await get(relay, "/v2/made/blobs/latest") == (400, b"")
    async with relay_to(holder, lab, tmp_path / "manager") as relay:
        assert await get(relay, config) == (502, b"")


@pytest.mark.parametrize("second_has_it", [True, False])
async def test_layers_are_divided_among_hosts(tmp_path: Path, second_has_it: bool) -> None:
    one, two, mine = Registry(), Registry(), await opened(tmp_path)
    manifest, one.blobs = oci_image(BASE, TOP)
    one.put("1", manifest)
    two.blobs = one.blobs if second_has_it else {}
    async with one.serving() as first, two.serving() as second:
        urls = (URL(f"http://{address}") for address in (first, second))
        hosts = tuple(Endpoint(url=url, is_mirror=True, takes_turns=True) for url in urls)
        await mine.pull(f"made@{sha(manifest)}", peers=Peers(endpoints=hosts, made_here=True))
    assert (one.asked["GET blob"], two.asked["GET blob"]) == (2 if second_has_it else 3, 1)


async def test_host_that_lacks_the_manifest_is_asked_last_for_layers(tmp_path: Path) -> None:
    late, holder, mine = Registry(), Registry(), await opened(tmp_path)
    manifest, holder.blobs = oci_image(BASE, TOP)
    holder.put("1", manifest)
    async with late.serving() as first, holder.serving() as second:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        urls = (URL(f"http://{address}") for address in (first, second))
        hosts = tuple(Endpoint(url=url, is_mirror=True, peer_tls=context) for url in urls)
        await mine.pull(f"made@{sha(manifest)}", peers=Peers(endpoints=hosts, made_here=True))
    assert (late.asked["GET blob"], holder.asked["GET blob"]) == (0, 3)
