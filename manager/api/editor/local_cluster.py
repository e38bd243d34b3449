"""In-process implementation of the cluster interface of `shoal.common.deploy_checks`."""

from manager.api.backend import Backend
from manager.api.probes import probe_service
from manager.apps.commands.deployer import Deployer
from manager.apps.status.app import app_status
from manager.control.lookup import find_service
from manager.ingress.status import ingress_status
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.api.apps import AppStatus, ServiceStatus
from shoal.model.api.probes import Probe
from shoal.model.errors import PermissionDenied
from shoal.model.ingress.api import IngressSpec, IngressStatus
from shoal.model.ingress.certificates import CertificateStatus
from shoal.model.spec.service import ServiceSpec


class LocalCluster:
    """Cluster access for deploy checks, limited to the current caller's role."""

    def __init__(self, backend: Backend, deployer: Deployer) -> None:
        self._operations = backend.operations
        self._view = backend.operations.memory
        self._clock = backend.clock
        self._deployer = deployer

    async def app_status(self, app: str) -> AppStatus:
        return app_status(self._view, app, self._operations.me)

    async def mark_failed(self, app: str, version: int) -> None:
        await self._deployer.mark_failed(app, str(version))

    async def service_spec(self, service: ServiceStatus) -> ServiceSpec:
        return find_service(self._view, service.id).spec

    async def probe(self, service: ServiceStatus) -> list[Probe]:
        return await probe_service(
            self._view, find_service(self._view, service.id), self._clock
        )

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
