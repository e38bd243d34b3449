"""Interfaces that the deploy checks use to query the cluster and to show progress."""

from typing import Protocol

from shoal.model.api.apps.deploys import HistoryEntry, Progress
from shoal.model.api.apps.probes import Probe
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from shoal.model.apps.warnings import Note
from shoal.model.ingress.api import IngressSpec, IngressStatus
from shoal.model.ingress.certificates import CertificateStatus
from shoal.model.spec.service import ServiceSpec


class Cluster(Protocol):
    """The API calls of the checks. Each method maps to one route and raises its errors."""

    async def service_spec(self, service: ServiceStatus) -> ServiceSpec: ...

    async def ingress(self) -> IngressStatus: ...

    async def turn_on_ingress(self, spec: IngressSpec) -> IngressStatus: ...

    async def certificates(self) -> list[CertificateStatus]: ...


class ProbedCluster(Cluster, Protocol):
    """Adds the probes of services, which only a manager makes."""

    async def probe(self, service: ServiceStatus) -> list[Probe]: ...


class AppCluster(ProbedCluster, Protocol):
    """Adds the calls that correct the verdict of a rollout which has made no check."""

    async def app_status(self, app: str) -> AppStatus: ...

    async def history(self, app: str) -> list[HistoryEntry]: ...

    async def mark_failed(self, app: str, version: int) -> None: ...


class Display(Protocol):
    """Shows progress rows that update in place, and permanent notes."""

    def update(self, progress: Progress) -> None: ...

    def note(self, text: Note) -> None: ...
