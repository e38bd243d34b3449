"""Certificate renewal: requests a new node certificate from a manager's CA service.

If the certificate expired while the host was off, managers reject ordinary calls, so it is
first renewed through the join port. `shoal.common.cluster.certificate_renewal` decides when to
renew, and calls `CertificateClient.renew`.
"""

from collections.abc import Callable, Sequence

from agent.cluster.manager_calls import ask_in_turn
from proto import ca_pb2, ca_pb2_grpc
from shoal.common.clock import Clock
from shoal.common.cluster.certificate_renewal import IssuedCertificate
from shoal.common.cluster.join_client import renew_expired
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.errors import ClusterError, Unauthenticated, Unavailable


class CertificateClient:
    """Requests certificates from the managers, in the order that `managers` returns."""

    def __init__(
        self, current: CurrentIdentity, managers: Callable[[], Sequence[str]], clock: Clock
    ) -> None:
        self._current = current
        self._managers = managers
        self._clock = clock

    async def renew(self, csr_pem: bytes) -> IssuedCertificate:
        """Return a new certificate for this node's current identity."""
        if self._current.get().not_after <= self._clock.now():
            await self._renew_expired()
        request = ca_pb2.RenewRequest(csr_pem=csr_pem)
        answer = await ask_in_turn(
            self._current, self._managers(), lambda to: ca_pb2_grpc.CAStub(to).Renew, request
        )
        return IssuedCertificate(
            certificate_pem=answer.certificate_pem, roots_pem=answer.roots_pem
        )

    async def _renew_expired(self) -> None:
        """Renew an expired certificate with the first manager that accepts it."""
        expired = self._current.get()
        last_error: ClusterError = Unavailable("no manager is known to this node")
        for address in self._managers():
            try:
                renewed = await renew_expired(address, expired)
            except (Unavailable, Unauthenticated) as error:
                last_error = error  # the manager's own certificate may have expired too
                continue
            if self._current.get() is expired:
                self._current.replace(renewed)
            return
        raise last_error
