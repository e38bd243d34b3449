"""In-process implementation of the cluster interface of `shoal.common.deploy_checks`."""

from manager.cluster_objects.lookup import find_service
from manager.cluster_objects.operations import ClusterOperations
from manager.ingress.status import ingress_status
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.api.apps.probes import Probe
from shoal.model.api.apps.status import ServiceStatus
from shoal.model.errors import PermissionDenied
from shoal.model.ingress.api import IngressSpec, IngressStatus
from shoal.model.ingress.certificates import CertificateStatus
from shoal.model.spec.service import ServiceSpec


class LocalCluster:
    """Cluster access for deploy checks, limited to the current caller's role."""

    def __init__(self, operations: ClusterOperations) -> None:
        self._operations = operations
        self._view = operations.memory

    async def service_spec(self, service: ServiceStatus) -> ServiceSpec:
        return find_service(self._view, service.id).spec

    async def probe(self, service: ServiceStatus) -> list[Probe]:
        return await self._operations.probe_service(find_service(self._view, service.id))

    async def ingress(self) -> IngressStatus:
        return ingress_status(self._view)

    async def turn_on_ingress(self, spec: IngressSpec) -> IngressStatus:
        if caller_is_limited():
            raise PermissionDenied(
                "the ingress is off, so no domain is reachable: an admin must run `shoal"
                " ingress on`"
            )
        await self._operations.ingress.turn_on(spec)
        return ingress_status(self._view)

    async def certificates(self) -> list[CertificateStatus]:
        return list(self._operations.certificates.statuses())
