"""The domains that `shoal domain add` gave an app, and how a service's labels show them. Pure.

`shoal.ingress.host` has all domains of a service. `ADDED_DOMAINS` names those of the record.
The others are its *own*: from the Compose file, or from `shoal deploy --domain`.
"""

from collections.abc import Iterable, Mapping

from msgspec import Struct

from shoal.model.ingress.domain_label import DOMAIN_LABEL, DomainRoute, parse_routes
from shoal.model.ingress.routes import urls_of
from shoal.model.objects import KeyedObject
from shoal.model.shoal_labels import ADDED_DOMAINS
from shoal.model.spec.service import ServiceSpec


class AddedDomain(Struct, frozen=True, kw_only=True, gc=False):
    """A domain of a service, which is named as in the project.

    Attributes:
        port: as the user gave it; 0 to follow the service's port.
        usual_port: the service's port in the Compose file when the domain was added.
        by_admin: an admin has added it, so it may expose a privileged service.
    """

    service: str
    host: str
    path: str = ""
    port: int = 0
    usual_port: int = 0
    by_admin: bool = False

    @property
    def name(self) -> str:
        return self.host + self.path


class AppDomains(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The added domains of an app, keyed by its name."""

    table = "app-domains"

    domains: tuple[AddedDomain, ...] = ()


def label_routes(labels: Mapping[str, str]) -> tuple[DomainRoute, ...]:
    """Return all routes of the domain label; none if it is invalid."""
    try:
        return parse_routes(labels[DOMAIN_LABEL]) if DOMAIN_LABEL in labels else ()
    except ValueError:  # the planner reports it
        return ()


def own_routes(labels: Mapping[str, str]) -> tuple[DomainRoute, ...]:
    added = labels.get(ADDED_DOMAINS, "").split(",")
    return tuple(route for route in label_routes(labels) if route.name not in added)


def served_domains(specs: Iterable[ServiceSpec]) -> set[str]:
    """Return the domains, with their paths, that any label of these services routes."""
    return {
        name
        for spec in specs
        for name in (
            *(route.name for route in label_routes(spec.labels)),
            *(url.partition("://")[2] for url in urls_of(spec)),
        )
    }
