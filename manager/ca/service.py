"""The CA's gRPC service: issues certificates to nodes that have already joined.

The caller is identified by its certificate. Its role and addresses come from the store, so a
changed role takes effect with the next renewal. `manager.daemon.active_manager` adds the
service to its gRPC server, with the permissions in `ACCESS`.
"""

from typing import Any, override

import structlog

from manager.ca.authorities import Authorities
from manager.ca.authority import Subject
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from proto import ca_pb2, ca_pb2_grpc
from shoal.common.clock import Clock
from shoal.common.cluster.rpc import EVERY_ROLE, MANAGERS, Access
from shoal.common.pki.tls import peer_of_call
from shoal.model.errors import NotFound, Unauthenticated

ACCESS: Access = {
    "/shoal.CA/Renew": EVERY_ROLE,
    "/shoal.CA/IssueEtcdPeer": MANAGERS,
}

_log = structlog.get_logger(__name__)


class CertificateService(ca_pb2_grpc.CAServicer):
    """Renews the certificates of nodes and issues those of etcd members."""

    def __init__(
        self, authorities: Authorities, memory: Memory, barrier: ReadBarrier, clock: Clock
    ) -> None:
        self._authorities = authorities
        self._memory = memory
        self._barrier = barrier
        self._clock = clock

    @override
    async def Renew(self, request: ca_pb2.RenewRequest, context: Any) -> ca_pb2.RenewResponse:
        subject = await self._caller(context)
        certificate = self._authorities.root().sign(
            request.csr_pem, subject, self._clock.now(), self._authorities.lifetime()
        )
        _log.info("certificate renewed", node=subject.node_id, role=subject.role)
        return ca_pb2.RenewResponse(
            certificate_pem=certificate, roots_pem=self._authorities.roots_pem()
        )

    @override
    async def IssueEtcdPeer(
        self, request: ca_pb2.IssueEtcdPeerRequest, context: Any
    ) -> ca_pb2.IssueEtcdPeerResponse:
        subject = await self._caller(context)
        authority = self._authorities.etcd()
        certificate = authority.sign(request.csr_pem, subject, self._clock.now())
        _log.info("etcd certificate issued", node=subject.node_id)
        return ca_pb2.IssueEtcdPeerResponse(
            certificate_pem=certificate, etcd_roots_pem=authority.roots_pem
        )

    async def _caller(self, context: Any) -> Subject:
        peer = peer_of_call(context)
        await self._barrier.wait()
        node = self._memory.node(peer.node_id)
        if node is None:
            raise NotFound(f"node {peer.node_id} was removed from the cluster")
        subject = self._authorities.subject(node)
        if subject.cluster_id != peer.cluster_id:
            raise Unauthenticated(f"node {peer.node_id} belongs to another cluster")
        return subject
