"""The gRPC service of the CA: certificates for nodes that already have one.

The caller is identified by its certificate. Its role and addresses come from the store, so a
changed role takes effect with the next renewal. `manager.active_manager` adds the service to
its gRPC server, with the permissions in `ACCESS`.
"""

from datetime import timedelta
from typing import Any, Protocol

import structlog
from typing_extensions import override

from manager.ca.authority import ClusterAuthority, EtcdAuthority, Subject
from proto import ca_pb2, ca_pb2_grpc
from shoal.common.clock import Clock
from shoal.common.cluster.rpc import EVERY_ROLE, MANAGERS, Access
from shoal.common.pki.tls import peer_of_call
from shoal.model.errors import Unauthenticated
from shoal.model.ids import NodeID

ACCESS: Access = {
    "/shoal.CA/Renew": EVERY_ROLE,
    "/shoal.CA/IssueEtcdPeer": MANAGERS,
}

_log = structlog.get_logger(__name__)


class CABackend(Protocol):
    """What the service needs from the store."""

    async def subject(self, node_id: NodeID) -> Subject:
        """Return the node's stored desired role, cluster and addresses.

        Raises:
            NotFound: the node was removed from the cluster.
            Unavailable: there is no quorum.
        """
        ...

    def authority(self) -> ClusterAuthority:
        """Return the CA that signs now; Unavailable while the cluster is locked."""
        ...

    def etcd_authority(self) -> EtcdAuthority:
        """Return the CA of etcd peers; Unavailable while the cluster is locked."""
        ...

    def roots_pem(self) -> bytes:
        """Return all roots that nodes must trust: more than one during a rotation."""
        ...

    def lifetime(self) -> timedelta:
        """Return how long node certificates are valid (`CAConfig.NodeCertExpiry`)."""
        ...


class CertificateService(ca_pb2_grpc.CAServicer):
    """Renews the certificates of nodes and issues those of etcd members."""

    def __init__(self, backend: CABackend, clock: Clock) -> None:
        self._backend = backend
        self._clock = clock

    @override
    async def Renew(self, request: ca_pb2.RenewRequest, context: Any) -> ca_pb2.RenewResponse:
        subject = await self._caller(context)
        certificate = self._backend.authority().sign(
            request.csr_pem, subject, self._clock.now(), self._backend.lifetime()
        )
        _log.info("certificate renewed", node=subject.node_id, role=subject.role)
        return ca_pb2.RenewResponse(
            certificate_pem=certificate, roots_pem=self._backend.roots_pem()
        )

    @override
    async def IssueEtcdPeer(
        self, request: ca_pb2.IssueEtcdPeerRequest, context: Any
    ) -> ca_pb2.IssueEtcdPeerResponse:
        subject = await self._caller(context)
        authority = self._backend.etcd_authority()
        certificate = authority.sign(request.csr_pem, subject, self._clock.now())
        _log.info("etcd certificate issued", node=subject.node_id)
        return ca_pb2.IssueEtcdPeerResponse(
            certificate_pem=certificate, etcd_roots_pem=authority.roots_pem
        )

    async def _caller(self, context: Any) -> Subject:
        peer = peer_of_call(context)
        subject = await self._backend.subject(peer.node_id)
        if subject.cluster_id != peer.cluster_id:
            raise Unauthenticated(f"node {peer.node_id} belongs to another cluster")
        return subject
