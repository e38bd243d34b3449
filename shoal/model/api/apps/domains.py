"""The domains of apps, and the dashboard's own.

GET    /shoal/v1/apps/APP/domains           DomainList; resolves each domain, up to 9 s
POST   /shoal/v1/apps/APP/domains           DomainChange -> lines of DeployEvent
GET    /shoal/v1/dashboard/domain           DomainList, with one entry or none
PUT    /shoal/v1/dashboard/domain           DashboardDomainRequest -> DomainList
DELETE /shoal/v1/dashboard/domain

An admin's first domain turns the ingress on.
"""

from collections.abc import Mapping
from enum import StrEnum

from msgspec import field

from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.formats.json_names import FullJSON
from shoal.model.formats.registry_auth import RegistryAuth
from shoal.model.ingress.certificates import CertificateStatus


class DomainSource(StrEnum):
    """Where a domain was set. `DomainChange` cannot remove one of the Compose file."""

    ADDED = "domain add"
    FLAG = "deploy --domain"
    FILE = "Compose file"
    DASHBOARD = "dashboard"


class DnsState(StrEnum):
    """What a domain resolves to on the manager. `elsewhere` may be a load balancer or CDN."""

    OK = "ok"
    PARTLY = "partly"
    ELSEWHERE = "elsewhere"
    MISSING = "missing"
    UNKNOWN = "unknown"


class DnsCheck(FullJSON, frozen=True, kw_only=True):
    """A domain's IP addresses. `message` says what to do, if anything."""

    state: DnsState
    addresses: tuple[str, ...] = ()
    message: str = ""


class DomainStatus(FullJSON, frozen=True, kw_only=True):
    """A domain, or a path below it, and its checks.

    Attributes:
        name: the domain in ASCII, with its path if it has one. `DomainChange.remove` takes it.
        port: the container's port; 0 if the ingress uses the published or exposed one.
        certificate: None while the ingress does not serve the domain over HTTPS.
        problem: why requests do not reach the service.
        redirects_to: the URL that the ingress redirects this domain to, if it does.
    """

    name: str
    url: str
    service: str = ""
    port: int = 0
    source: DomainSource
    dns: DnsCheck
    certificate: CertificateStatus | None = None
    problem: str = ""
    redirects_to: str = ""


class DomainList(FullJSON, frozen=True, kw_only=True):
    """Domains, and the IP addresses that their DNS records should have.

    Attributes:
        has_acme: the ingress orders certificates; otherwise browsers warn.
    """

    domains: tuple[DomainStatus, ...] = ()
    addresses: tuple[str, ...] = ()
    is_ingress_on: bool = False
    has_acme: bool = False


class DomainChange(FullJSON, frozen=True, kw_only=True):
    """Domains to add to a service, and domains to remove from the app.

    Attributes:
        add: each `DOMAIN[/PATH][:CONTAINER_PORT]`, or a URL.
        service: gets the added domains; if empty, the app's web service.
        email: turns on Let's Encrypt and accepts its terms; for admins.
        credentials: an admin's logins by registry, for the pull of Traefik.
        timeout, confirmed: as in `DeployRequest`.
    """

    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()
    service: str = ""
    email: str = ""
    timeout: int = 0
    confirmed: tuple[str, ...] | None = None
    canary: CanaryOptions = CanaryOptions()
    request_id: str = ""
    credentials: Mapping[str, RegistryAuth] = field(default_factory=dict)


class DashboardDomainRequest(FullJSON, frozen=True, kw_only=True):
    """The domain to serve the dashboard on; the other fields are as in `DomainChange`."""

    domain: str = ""
    email: str = ""
    credentials: Mapping[str, RegistryAuth] = field(default_factory=dict)
