"""API requests and responses for users and the dashboard.

GET    /shoal/v1/access               AccessStatus
POST   /shoal/v1/access/users         UserRequest -> AddedUser
POST   /shoal/v1/access/users/NAME    UserRequest -> AddedUser; what is empty stays
DELETE /shoal/v1/access/users/NAME
POST   /shoal/v1/access/oidc          OidcSettings
DELETE /shoal/v1/access/oidc
POST   /shoal/v1/dashboard            DashboardRequest or nothing -> Invitation
DELETE /shoal/v1/dashboard
POST   /shoal/v1/dashboard/tunnel     upgrades to a connection to this manager's port
"""

from datetime import datetime
from enum import StrEnum

from msgspec import Struct, field

OIDC_CALLBACK_PATH = "/auth/oidc/callback"

DEFAULT_PORT = 2385
CERTIFICATE_DAYS = 365
CODE_MINUTES = 10


class Role(StrEnum):
    """User roles. Each includes the permissions of the ones before it."""

    VIEWER = "viewer"
    DEPLOYER = "deployer"
    ADMIN = "admin"

    def includes(self, other: Role) -> bool:
        order = list(Role)
        return order.index(self) >= order.index(other)


class UserRequest(Struct, frozen=True, kw_only=True):
    """A new user, or changes to one.

    Attributes:
        csr: a signing request in PEM. Its certificate lasts `days` and replaces the last one.
        apps: the apps that the user is limited to. Empty lifts the limit; None keeps it.
        address: an additional DNS name or IP address for the managers' certificate.
    """

    name: str = ""
    role: Role | None = None
    apps: tuple[str, ...] | None = field(default=None, name="Apps")
    password: str = ""
    csr: str = ""
    days: int = CERTIFICATE_DAYS
    address: str = ""


class AddedUser(Struct, frozen=True, kw_only=True):
    """A new user's connection details; the first address is the responding manager's."""

    name: str
    role: Role
    certificate: str
    ca: str
    addresses: tuple[str, ...]
    port: int
    warning: str = ""
    apps: tuple[str, ...] = field(default=(), name="Apps")


class UserStatus(Struct, frozen=True, kw_only=True, rename="camel"):
    """A user, without credentials."""

    name: str
    role: Role
    has_password: bool
    certificate_expires: datetime | None
    created: datetime
    apps: tuple[str, ...] = field(default=(), name="Apps")


class OidcSpec(Struct, frozen=True, kw_only=True, rename="camel"):
    """An OpenID Connect provider, and how its users map to roles.

    Attributes:
        ca: CA certificates (PEM) to trust for the provider, in addition to the system's.
        admins: groups, verified email addresses, or `*`; likewise `deployers` and `viewers`.
    """

    issuer: str = ""
    client_id: str = ""
    client_secret: str = ""
    ca: str = ""
    scopes: tuple[str, ...] = ()
    groups_claim: str = "groups"
    admins: tuple[str, ...] = ()
    deployers: tuple[str, ...] = ()
    viewers: tuple[str, ...] = ()


class OidcSettings(OidcSpec, frozen=True, kw_only=True, rename="camel"):
    """`OidcSpec` plus separately stored settings, as the API accepts and returns them.

    Attributes:
        trust_email: an email address counts even if the provider does not mark it as verified.
    """

    trust_email: bool = False


class AccessStatus(Struct, frozen=True, kw_only=True):
    """Access control status. `error` says why this manager fails to listen."""

    dashboard: bool
    listening: bool
    error: str
    port: int
    addresses: tuple[str, ...]
    ca: str
    users: tuple[UserStatus, ...]
    oidc: OidcSettings | None


class DashboardRequest(Struct, frozen=True, kw_only=True):
    """A request to enable the dashboard and get a sign-in code for `user` or the caller.

    Attributes:
        for_domain: if the ingress serves the dashboard's domain, get a code that works there.
            That needs a quorum.
    """

    user: str = ""
    port: int | None = None
    address: str = ""
    for_domain: bool = field(default=False, name="ForDomain")


class Invitation(Struct, frozen=True, kw_only=True):
    """A one-time dashboard sign-in code, with the addresses and certificate fingerprint.

    Attributes:
        domain: the dashboard's domain, if the code works there.
    """

    code: str
    fingerprint: str
    addresses: tuple[str, ...]
    port: int
    domain: str = field(default="", name="Domain")
