"""Implements the cluster interface of `shoal.common.deploy_checks` over the API."""

from typing_extensions import override

from shoal.cli.apps.targets import app_status, service_spec
from shoal.cli.client.api import Client
from shoal.cli.client.waiting import read_progress
from shoal.model.api.apps import AppStatus, ServiceStatus
from shoal.model.api.probes import Probe
from shoal.model.api.shoal_routes import (
    APP_MARK_FAILED,
    CERTIFICATE_LIST,
    INGRESS_ENABLE,
    INGRESS_STATUS,
    SERVICE_PROBE,
)
from shoal.model.ingress.api import IngressSpec, IngressStatus
from shoal.model.ingress.certificates import CertificateStatus
from shoal.model.spec.service import ServiceSpec


class RemoteCluster:
    """Sends one request for each call."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def app_status(self, app: str) -> AppStatus:
        return await app_status(self._client, app)

    async def mark_failed(self, app: str, version: int) -> None:
        await self._client.send("POST", APP_MARK_FAILED.path(app=app, number=version))

    async def service_spec(self, service: ServiceStatus) -> ServiceSpec:
        return await service_spec(self._client, service)

    async def probe(self, service: ServiceStatus) -> list[Probe]:
        return await self._client.call("POST", SERVICE_PROBE.path(id=service.id), list[Probe])

    async def ingress(self) -> IngressStatus:
        return await self._client.get(INGRESS_STATUS.path(), IngressStatus)

    async def turn_on_ingress(self, spec: IngressSpec) -> IngressStatus:
        return await self._client.call("POST", INGRESS_ENABLE.path(), IngressStatus, body=spec)

    async def certificates(self) -> list[CertificateStatus]:
        return await self._client.get(CERTIFICATE_LIST.path(), list[CertificateStatus])


class PatientCluster(RemoteCluster):
    """Waits through outages, for a command that has stored a change of the ingress."""

    @override
    async def ingress(self) -> IngressStatus:
        return await read_progress(super().ingress, "shoal ingress status")

    @override
    async def certificates(self) -> list[CertificateStatus]:
        return await read_progress(super().certificates, "shoal ingress status")
