"""A join listener on loopback with a fake backend, for the tests of both sides."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

from manager.ca.authority import Subject
from manager.ca.tokens import TokenPair, new_tokens, role_of_token
from manager.nodes.membership.join_listener import (
    JoiningHost,
    JoiningListener,
    Limits,
    SignedCertificate,
)
from shoal.common.cluster.join_wire import MemberAnswer
from shoal.common.pki.certificates import Role, load_chain, peer_of
from shoal.common.pki.identity import CurrentIdentity
from shoal.common.random_values import random_bytes
from shoal.model.api.mesh import MeshCandidate, MeshMembership
from shoal.model.ids import NodeID
from shoal.model.mesh import MeshTopology
from tests.unit.shoal.common.trusted import Trust


class FakeBackend:
    """Implements `JoiningBackend` and remembers the hosts that joined."""

    def __init__(self, trust: Trust) -> None:
        self.trust = trust
        self.tokens: TokenPair = new_tokens(trust.authority.root, random_bytes)
        self.roots = trust.authority.roots_pem
        self.told: list[str] = []
        self.nodes: dict[str, JoiningHost] = {}
        self.subnet = ""
        self.error: Exception | None = None

    async def roots_pem(self) -> bytes:
        if self.error is not None:
            raise self.error
        return self.roots

    def mesh_subnet(self) -> str:
        return self.subnet

    async def admit(self, candidate: MeshCandidate) -> MemberAnswer:
        topology = MeshTopology(subnet=self.subnet, peers=(candidate.as_peer("10.0.0.2"),))
        membership = MeshMembership(address="10.0.0.2", topology=topology)
        return MemberAnswer(membership=membership, manager="10.0.0.1:2377")

    async def role_of(self, token: str) -> Role:
        self.told.append(token)
        return role_of_token(token, self.tokens)

    async def register(self, host: JoiningHost) -> NodeID:
        self.nodes.setdefault(host.key_digest, host)
        return NodeID("node" + host.key_digest[:8])

    async def sign(self, csr_pem: bytes, node_id: NodeID) -> SignedCertificate:
        host = next(a for d, a in self.nodes.items() if node_id == "node" + d[:8])
        subject = Subject(
            node_id=node_id,
            role=host.role,
            cluster_id=self.trust.cluster_id,
            addresses=(host.address,),
        )
        return SignedCertificate(
            certificate_pem=self.trust.authority.sign(
                csr_pem, subject, self.trust.now, timedelta(hours=1)
            ),
            roots_pem=self.trust.authority.roots_pem,
            managers=("10.0.0.1:2377",),
        )

    async def renew_expired(self, certificate_pem: bytes, csr_pem: bytes) -> SignedCertificate:
        node = peer_of(load_chain(certificate_pem)[0])
        subject = Subject(node_id=node.node_id, role=node.role, cluster_id=node.cluster_id)
        return SignedCertificate(
            certificate_pem=self.trust.authority.sign(csr_pem, subject, self.trust.now),
            roots_pem=self.trust.authority.roots_pem,
            managers=("10.0.0.1:2377",),
        )


class RunningListener:
    """A running listener. `manager` is what a user types, `port` the listener's own port."""

    def __init__(self, backend: FakeBackend, port: int) -> None:
        self.backend = backend
        self.port = port

    @property
    def manager(self) -> str:
        return f"127.0.0.1:{self.port - 1}"


@asynccontextmanager
async def running_listener(
    backend: FakeBackend,
    current: CurrentIdentity | None = None,
    limits: Limits | None = None,
) -> AsyncIterator[RunningListener]:
    listener = JoiningListener(backend, current or backend.trust.current(), limits)
    opened: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    async with asyncio.TaskGroup() as group:
        group.create_task(listener.run("127.0.0.1", 0, opened), name="joining")
        yield RunningListener(backend, await opened)
        group.cancel()
