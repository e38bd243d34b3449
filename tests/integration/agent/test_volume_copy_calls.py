"""A primary's calls to the other copy's agent, over mutual TLS."""

from collections.abc import AsyncIterator, Callable

import pytest
from msgspec.structs import replace

from agent.api.listeners.managers_api import ManagersApi
from agent.api.volumes.copies import VolumeCopyHandlers
from agent.replication.data_path import CHUNK, Endpoint
from agent.replication.peer_client import AgentPeer
from agent.replication.peers import HASHES_PER_CALL, Attempt, Hashes, Serve, Serving
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.config import HostConfig
from shoal.common.pki.certificates import Role
from shoal.common.pki.tls import server_context
from shoal.model.errors import FailedPrecondition, InvalidArgument, Unavailable
from shoal.model.ids import NodeID
from tests.integration.agent.cluster import Lab
from tests.integration.agent.test_managers_api import Membership
from tests.loopback import free_port

ATTEMPT = Attempt(epoch=1 << 61, number=1)
SERVE = Serve(uid="uid", attempt=ATTEMPT, mark="same", size=CHUNK)
HASHES = Hashes(uid="uid", attempt=ATTEMPT, first=0, count=2)


class Answers:
    """A copy that tells its caller's name in the key."""

    def __init__(self, caller: NodeID, uid: str) -> None:
        self._caller = caller

    async def serve(self, request: Serve) -> Serving:
        if request != SERVE:
            raise FailedPrecondition("the copies may differ")
        return Serving(server=Endpoint(address="", port=1, key=self._caller), has_mark=True)

    async def hashes(self, request: Hashes) -> list[bytes]:
        return [b"\xff\x00"] * request.count


@pytest.fixture
async def peer() -> AsyncIterator[Callable[..., AgentPeer]]:
    lab, port, router = Lab(), free_port(), Router()
    membership = Membership(HostConfig(address="127.0.0.1", agent_port=port))
    await membership.move(lab, "manager")
    router.bind_all(VolumeCopyHandlers(Answers))

    def connect(node: str = "host", cluster: Lab = lab) -> AgentPeer:
        identity = cluster.identity(NodeID("primary"), Role.WORKER)
        return AgentPeer(NodeID(node), "127.0.0.1", port, identity)

    async with EngineServer(router) as server:
        guard, context = (
            ManagersApi(membership, server).guard,
            server_context(membership.identity),
        )
        async with server.listening("127.0.0.1", port, context, guard):
            yield connect


async def test_worker_is_known_by_its_certificate_and_gets_the_dialled_address(peer) -> None:
    serving = await peer().serve(SERVE)

    assert serving.server == Endpoint(address="127.0.0.1", port=1, key="primary")
    assert await peer().hashes(HASHES) == [b"\xff\x00"] * 2


async def test_refusal_to_resume_keeps_its_kind(peer) -> None:
    with pytest.raises(FailedPrecondition, match="may differ"):
        await peer().serve(replace(SERVE, mark="other"))


async def test_too_many_hashes_are_rejected(peer) -> None:
    with pytest.raises(InvalidArgument):
        await peer().hashes(replace(HASHES, count=HASHES_PER_CALL + 1))


async def test_other_node_at_the_address_and_other_cluster_are_rejected(peer) -> None:
    for wrong in (peer(node="another"), peer(cluster=Lab())):
        with pytest.raises(Unavailable):
            await wrong.serve(SERVE)
