"""Implements the cluster interface of `shoal.common.deploy_checks` over the API."""

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.client.service_specs import service_spec
from shoal.model.api.apps.status import ServiceStatus
from shoal.model.api.routes.shoal_routes import (
    CERTIFICATE_LIST,
    INGRESS_ENABLE,
    INGRESS_STATUS,
)
from shoal.model.ingress.api import IngressSpec, IngressStatus
from shoal.model.ingress.certificates import CertificateStatus
from shoal.model.spec.service import ServiceSpec


class RemoteCluster:
    """Sends one request for each call. Reads of the ingress wait through outages."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.follower = Follower("shoal ingress status")

    async def service_spec(self, service: ServiceStatus) -> ServiceSpec:
        return await service_spec(self._client, service)

    async def ingress(self) -> IngressStatus:
        return await self.follower.ask(self._client.get, INGRESS_STATUS.path(), IngressStatus)

    async def turn_on_ingress(self, spec: IngressSpec) -> IngressStatus:
        return await self._client.call("POST", INGRESS_ENABLE.path(), IngressStatus, body=spec)

    async def certificates(self) -> list[CertificateStatus]:
        path = CERTIFICATE_LIST.path()
        return await self.follower.ask(self._client.get, path, list[CertificateStatus])
