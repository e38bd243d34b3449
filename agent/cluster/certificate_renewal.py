"""Certificate renewal: requests a new node certificate from a manager's CA service.

If the certificate expired while the host was off, or was signed while a clock was ahead,
managers reject ordinary calls, so it is first renewed through the join port.
`shoal.common.cluster.certificate_renewal` decides when to renew, and calls
`CertificateClient.renew`.
"""

from collections.abc import Callable, Sequence

from agent.cluster.manager_calls import ask_in_turn
from proto import ca_pb2, ca_pb2_grpc
from shoal.common.clock import Clock
from shoal.common.cluster.certificate_renewal import IssuedCertificate, is_valid_at
from shoal.common.cluster.join_client import renew_expired
from shoal.common.pki.certificates import load_chain
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.errors import ClusterError, PermissionDenied, Unauthenticated, Unavailable


class CertificateClient:
    """Requests certificates from the managers, in the order that `managers` returns."""

    def __init__(
        self,
        current: CurrentIdentity,
        managers: Callable[[], Sequence[str]],
        end_session: Callable[[ClusterError], None],
        clock: Clock,
    ) -> None:
        self._current = current
        self._managers = managers
        self._end_session = end_session
        self._clock = clock

    async def renew(self, csr_pem: bytes) -> IssuedCertificate:
        """Return a new certificate for this node's current identity."""
        try:
            return await self._renew_valid(csr_pem)
        except Unavailable, Unauthenticated:
            if is_valid_at(self._current.get(), self._clock.now()):
                raise
        await self._renew_invalid()
        return await self._renew_valid(csr_pem)

    async def _renew_valid(self, csr_pem: bytes) -> IssuedCertificate:
        """Make the ordinary call; prefer a manager whose clock agrees with this host's."""
        request = ca_pb2.RenewRequest(csr_pem=csr_pem)
        last_error: ClusterError = Unavailable("no manager is known to this node")
        issued = None
        for address in self._managers():
            try:
                answer = await ask_in_turn(
                    self._current, [address], lambda to: ca_pb2_grpc.CAStub(to).Renew, request
                )
            except (Unavailable, Unauthenticated) as error:
                last_error = error
                continue
            issued = IssuedCertificate(
                certificate_pem=answer.certificate_pem, roots_pem=answer.roots_pem
            )
            new = load_chain(answer.certificate_pem, what="renewed certificate")[0]
            if new.not_valid_before_utc <= self._clock.now() < new.not_valid_after_utc:
                break
        if issued is None:
            raise last_error
        return issued

    async def _renew_invalid(self) -> None:
        """Renew an expired or future certificate with the first manager that accepts it."""
        invalid = self._current.get()
        last_error: ClusterError = Unavailable("no manager is known to this node")
        for address in self._managers():
            try:
                renewed = await renew_expired(address, invalid)
            except (Unavailable, Unauthenticated) as error:
                last_error = error  # the manager's own certificate may be invalid too
                continue
            except PermissionDenied:
                # It renews no node that is connected, and a session outlives a certificate.
                self._end_session(Unavailable("this node's certificate is not valid now"))
                raise
            if self._current.get() is invalid:
                self._current.replace(renewed)
            return
        raise last_error
