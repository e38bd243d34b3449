"""Caches the configuration for nodes that run Traefik, and rebuilds it after a change."""

import hashlib
from collections.abc import Mapping

import msgspec
import structlog
from cryptography import x509
from msgspec.structs import replace

from manager.ingress.certificates.delivery import certificate_delivery
from manager.ingress.dashboard_route import with_dashboard
from manager.ingress.domain_ownership import names_for_certificates
from manager.ingress.handover import awaits_promotion
from manager.ingress.maintenance import started_services
from manager.ingress.proxied_routes import with_proxied_routes
from manager.ingress.routing_table import RoutingTable, routing_table
from manager.ingress.traefik_service import is_proxy_spec, proxy_service
from manager.state.serving import is_down, is_updating, is_wanted_and_running
from manager.state.view import View, is_shutting_down
from manager.store.encryption import Sealer
from shoal.model.access.records import AccessSettings, DashboardDomain
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.assignment import Assignments, Payload
from shoal.model.autoscaling.records import ServiceScale
from shoal.model.canary.records import Canary
from shoal.model.changes import Event
from shoal.model.ids import NodeID
from shoal.model.ingress.certificates import Certificate, CertificateOrder, KeyPair
from shoal.model.ingress.delivery import LEAVING_ID, ROUTING_ID, Routing
from shoal.model.ingress.front_proxies import FrontProxies
from shoal.model.ingress.handovers import AppRoutes
from shoal.model.ingress.settings import ExposedPorts, IngressSettings
from shoal.model.objects import Node, Service, StoredObject, Task
from shoal.model.rollouts import AppRollout, RolloutTimers, RunningCommands
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import Availability

_log = structlog.get_logger(__name__)

_MATTER_AS_A_WHOLE = (
    *(AccessSettings, AppRoutes, Canary, Certificate, CertificateOrder, DashboardDomain),
    *(ExposedPorts, FrontProxies, IngressSettings, ServiceStop),
)


class IngressDelivery:
    """Delivers routes, certificates and ACME challenges as secrets in assignments."""

    def __init__(self, view: View, sealer: Sealer) -> None:
        self._view = view
        self._sealer = sealer
        self._table: RoutingTable | None = None
        self._lacks_backends = False
        self._names: list[str] | None = None
        """The domains that `_certificates` covers; None if it must be rebuilt."""
        self._certificates: Mapping[str, Payload] = {}
        self._challenges: dict[str, str] = {}
        self._default: int | None = None
        self._secrets: Mapping[str, Payload] = {}

    def note(self, event: Event, *, can_wait: bool = False) -> bool:
        """Record a change; return whether the Traefik nodes may need an update.

        A change that `can_wait` keeps the table, so that an urgent one is still reported.
        """
        if isinstance(event.object, Certificate | CertificateOrder | IngressSettings):
            self._names = None
        if self._table is None or self._matters(event.before) == self._matters(event.after):
            return _says_leaving(event.before) != _says_leaving(event.after)
        if can_wait:
            self._lacks_backends = True
        else:
            self._table = None
        return True

    def note_backends(self) -> None:
        """Record that tasks have gained or lost their requests without changes of their own."""
        self._table = None

    def note_hold(self, service: Service) -> bool:
        """Record that a service's hold begins or ends; return whether it has routes."""
        if self._table is None or service.id not in self._table.used:
            return False
        self._table = None
        return True

    def _matters(self, obj: StoredObject | None) -> object:
        """Return the parts of an object that the configuration depends on."""
        match obj:
            case Task() if self._table is not None and obj.service_id in self._table.used:
                return obj.status.addresses if is_wanted_and_running(obj) else None
            case Service():
                is_used = self._table is not None and obj.id in self._table.used
                return obj.spec, is_used and is_updating(obj)
            case ServiceScale() if obj.is_closed or not obj.replicas:
                return obj.spec_version
            case AppRollout() if obj.is_running:
                return obj.uid, awaits_promotion(obj)
            case RolloutTimers() if obj.broken:
                return obj.broken
            case RunningCommands():
                return started_services(obj) or None
            case SpecJournal() if self._view.keyed(AppRoutes, obj.id.split("/")[1]):
                return obj.entries[-1].outcome
            case Node():
                return is_down(obj), obj.addr, obj.spec.role, obj.manager and obj.manager.addr
            case _:
                return obj if isinstance(obj, _MATTER_AS_A_WHOLE) else None

    def added_to(self, assignments: Assignments, node: NodeID) -> Assignments:
        """Add the configuration to a node's assignments, if it has a Traefik task."""
        tasks = self._view.tasks_of_node(node)
        if not any(is_proxy_spec(task.service_spec) and not task.ended for task in tasks):
            return assignments
        if self._table is None or self._lacks_backends:
            self._table, self._lacks_backends = RoutingTable(routing=Routing(on=False)), False
            try:
                self._build()
            except Exception:  # noqa: BLE001 - the last routes stay, and tasks are still assigned
                _log.exception("routes of the ingress not built")
        # The routes come first: they must be in the first message if the set is split.
        is_leaving = is_shutting_down(self._view, node) or _says_leaving(self._view.node(node))
        mark = {LEAVING_ID: Payload(id=LEAVING_ID, data=b"1")} if is_leaving else {}
        return replace(assignments, secrets={**mark, **self._secrets, **assignments.secrets})

    def _build(self) -> None:
        routing = Routing(on=False)
        if proxy_service(self._view) is not None:
            self._table = routing_table(self._view)
            routing = with_dashboard(self._table.routing, self._view, self._sealer)
            routing = with_proxied_routes(routing, self._view)
        names = names_for_certificates(self._view)
        if names != self._names:
            delivery = certificate_delivery(self._view, self._sealer)
            payloads = (
                Payload(id=f"ingress/{hashlib.sha256(data).hexdigest()[:32]}", data=data)
                for data in map(msgspec.json.encode, delivery.certificates)
            )
            self._certificates = {payload.id: payload for payload in payloads}
            for_addresses = (
                n for n, pair in enumerate(delivery.certificates) if _has_address(pair)
            )
            self._default = next(for_addresses, None)
            self._names, self._challenges = names, dict(delivery.challenges)
        routing = replace(
            routing,
            certificates=tuple(self._certificates),
            default_certificate=self._default,
            challenges=self._challenges,
        )
        data = msgspec.json.encode(routing, order="deterministic")
        self._secrets = {ROUTING_ID: Payload(id=ROUTING_ID, data=data), **self._certificates}


def _says_leaving(obj: StoredObject | None) -> bool:
    """Whether an object means that load balancers should stop using its node."""
    is_drained = isinstance(obj, Node) and obj.spec.availability == Availability.DRAIN
    return is_drained or isinstance(obj, NodeShutdown)


def _has_address(pair: KeyPair) -> bool:
    """Whether a certificate is for an IP address, which clients never send as SNI."""
    return any(
        isinstance(extension.value, x509.SubjectAlternativeName)
        and extension.value.get_values_for_type(x509.IPAddress)
        for extension in x509.load_pem_x509_certificate(pair.chain.encode()).extensions
    )
