"""Registers joining nodes in the store, and signs their certificates."""

import asyncio
from collections.abc import Callable

import structlog
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from manager.ca.authorities import Authorities
from manager.ca.authority import requested_key
from manager.ca.tokens import role_of_token
from manager.cluster_objects.clock_reports import ClockReports
from manager.nodes.membership.join_listener import JoiningHost, SignedCertificate
from manager.state.mesh import admission
from manager.state.view import mesh_of
from manager.store.commit import Commit
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from shoal.common.clock import Clock
from shoal.common.cluster.join_wire import (
    CLOCK_SECONDS,
    ClockAnswer,
    ClockRequest,
    MemberAnswer,
    signed_part,
)
from shoal.common.pki.certificates import Role, find_root, load_chain, peer_of, public_key_bytes
from shoal.model.api.mesh import MeshCandidate
from shoal.model.changes import Create, Group
from shoal.model.errors import (
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
)
from shoal.model.formats.addresses import is_ip_address
from shoal.model.ids import IdSource, NodeID
from shoal.model.objects import Node
from shoal.model.problems.wrong_clocks import skew_problem
from shoal.model.spec.node import NodeSpec
from shoal.model.validate.mesh import canonical_candidate

_log = structlog.get_logger(__name__)

ATTEMPTS = 5
_LARGEST_SKEW = 10**12


class NodeRegistrar:
    """Registers joining nodes. Implements `join_listener.JoiningBackend`."""

    def __init__(  # noqa: PLR0913 - parts of the manager
        self,
        authorities: Authorities,
        memory: Memory,
        commit: Commit,
        barrier: ReadBarrier,
        clock: Clock,
        ids: IdSource,
        manager_address: str,
        clock_reports: ClockReports,
    ) -> None:
        self._authorities = authorities
        self._memory = memory
        self._commit = commit
        self._barrier = barrier
        self._clock = clock
        self._ids = ids
        self._manager_address = manager_address
        self.clock_reports = clock_reports
        self._admitting = asyncio.Lock()  # concurrent admissions would pick the same address

    async def roots_pem(self) -> bytes:
        return self._authorities.roots_pem()

    async def role_of(self, token: str) -> Role:
        await self._barrier.wait()
        return role_of_token(token, self._authorities.secrets().tokens())

    def mesh_subnet(self) -> str:
        settings = mesh_of(self._memory)
        return settings.subnet if settings is not None else ""

    async def admit(self, candidate: MeshCandidate) -> MemberAnswer:
        candidate = canonical_candidate(candidate)

        def decide() -> tuple[Group, str]:
            admission.check_token_holder(self._memory, candidate)
            changes, address = admission.admit(self._memory, candidate, self._clock.now())
            return Group(changes, "host admitted to the mesh"), address

        async with self._admitting:
            address = await self._write(decide)
        _log.info("host admitted to the mesh", host=candidate.name, address=address)
        membership = admission.membership_of(self._memory, address)
        return MemberAnswer(membership=membership, manager=self._manager_address)

    async def register(self, host: JoiningHost) -> NodeID:
        def decide() -> tuple[Group, NodeID]:
            for known in self._memory.nodes():
                if known.key_digest == host.key_digest:
                    return Group((), "node has joined"), known.id
            node = self._new_node(host)
            bound = admission.bind(
                self._memory, host.hostname, host.address, host.source, node.id, node.created_at
            )
            return Group((Create(node), *bound), "node joins"), node.id

        return await self._write(decide)

    async def _write[T](self, decide: Callable[[], tuple[Group, T]]) -> T:
        for _ in range(ATTEMPTS):
            await self._barrier.wait()
            group, result = decide()
            if not (await self._commit.write([group])).conflicts:
                return result
        raise Unavailable("the cluster is too busy to add a node, try again", retry_after=1.0)

    def _new_node(self, host: JoiningHost) -> Node:
        now = self._clock.now()
        return Node(
            id=NodeID(self._ids.new()),
            created_at=now,
            updated_at=now,
            spec=NodeSpec(role=host.role.value, availability=host.availability),
            key_digest=host.key_digest,
            joined_from=host.address,
        )

    async def renew_expired(self, certificate_pem: bytes, csr_pem: bytes) -> SignedCertificate:
        await self._barrier.wait()
        old = self._own_certificate(certificate_pem, "expired certificate")
        if public_key_bytes(requested_key(csr_pem)) != public_key_bytes(old.public_key()):
            raise Unauthenticated("the request is not signed by the expired certificate's key")
        node = self._node_of(old)
        if node.is_connected:
            raise PermissionDenied(f"node {node.id} is in the cluster with a newer certificate")
        _log.info("node returns with an expired certificate", node=node.id)
        return await self.sign(csr_pem, node.id)

    def compare_clock(self, request: ClockRequest) -> ClockAnswer:
        # A large cluster asks less often: about one handshake a second in all.
        interval = max(CLOCK_SECONDS, sum(1 for _ in self._memory.nodes()))
        if (skew := request.skew) is not None:
            certificate = self._own_certificate(request.certificate.encode(), "certificate")
            if not _has_signed(
                certificate, signed_part(skew, request.challenge), request.signature
            ):
                raise Unauthenticated("the report is not signed by the certificate's key")
            if not is_ip_address(skew.manager) or abs(skew.seconds) > _LARGEST_SKEW:
                raise InvalidArgument("the report needs a manager's IP address and a real time")
            node = self._node_of(certificate).id
            self.clock_reports.note(node, skew_problem(skew), interval, request.challenge)
        now, challenge = self._clock.now().timestamp(), self.clock_reports.challenge()
        return ClockAnswer(time=now, next_seconds=interval, challenge=challenge)

    def _own_certificate(self, pem: bytes, what: str) -> x509.Certificate:
        """Return a certificate if the cluster's CA has signed it, whatever its dates are."""
        chain = load_chain(pem, what=what)
        roots = load_chain(self._authorities.roots_pem(), what="root certificate")
        if find_root(chain, roots) is None:
            raise Unauthenticated(f"the {what} is not one of this cluster's")
        return chain[0]

    def _node_of(self, certificate: x509.Certificate) -> Node:
        peer = peer_of(certificate)
        node = self._memory.node(peer.node_id)
        if node is None or peer.cluster_id != self._authorities.cluster().id:
            raise NotFound(f"node {peer.node_id} was removed from the cluster")
        return node

    async def sign(self, csr_pem: bytes, node_id: NodeID) -> SignedCertificate:
        node = self._memory.node(node_id)
        if node is None:
            raise NotFound(f"node {node_id} was removed while it joined")
        authorities = self._authorities
        root = authorities.root()
        certificate = root.sign(
            csr_pem, authorities.subject(node), self._clock.now(), authorities.lifetime()
        )
        managers = [n.manager.addr for n in self._memory.manager_nodes() if n.manager]
        return SignedCertificate(
            certificate_pem=certificate,
            roots_pem=authorities.roots_pem(),
            managers=tuple(managers),
        )


def _has_signed(certificate: x509.Certificate, data: bytes, signature: bytes) -> bool:
    key = certificate.public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey):
        return False
    try:
        key.verify(signature, data, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature:
        return False
    return True
