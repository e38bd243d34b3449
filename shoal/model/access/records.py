"""Stored access control records. Changing a record's random `stamp` ends its sessions."""

from datetime import datetime
from typing import ClassVar

from shoal.model.access.api import DEFAULT_PORT, OidcSpec, Role
from shoal.model.objects import EPOCH, KeyedObject

SETTINGS_NAME = "settings"
OF_USER = "user-certificate/"
"""With a user's name, the ID of the problem that their certificate expires soon."""


class AccessSettings(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The user API port, the users' CA, and the managers' shared server certificate.

    Attributes:
        extra_names: DNS names and IP addresses of the managers that users added.
        names: the names in `certificate`.
    """

    table: ClassVar[str] = "access"

    dashboard: bool = False
    port: int = DEFAULT_PORT
    stamp: str = ""
    ca: str = ""
    sealed_ca_key: bytes = b""
    extra_names: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    certificate: str = ""
    sealed_key: bytes = b""
    renew_at: datetime = EPOCH


class DashboardDomain(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The domain on which the ingress serves the dashboard, and no app.

    Attributes:
        sealed_key: the ingress sends it with each request, so that managers can trust the
            client address that it reports.
    """

    table: ClassVar[str] = "dashboard-domain"

    domain: str
    sealed_key: bytes


class SignInLink(KeyedObject, frozen=True, kw_only=True, gc=False):
    """An unused sign-in link for the dashboard's domain, named by its code's digest."""

    table: ClassVar[str] = "sign-in-link"

    expires: datetime
    sealed_session: str


class User(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A human or machine user. Only the certificate with `fingerprint` is accepted."""

    table: ClassVar[str] = "user"

    name: str
    role: Role
    stamp: str = ""
    sealed_password_hash: bytes = b""
    fingerprint: str = ""
    certificate_expires: datetime | None = None


class AppUser(User, frozen=True, kw_only=True, gc=False):
    """A user or token that is limited to apps."""

    table: ClassVar[str] = "app-user"

    apps: tuple[str, ...]
    is_token: bool = False
    created_by: str = ""


def apps_of(user: User) -> tuple[str, ...]:
    """Return the apps that a user is limited to; empty without that limit."""
    return user.apps if isinstance(user, AppUser) else ()


def is_token(user: User) -> bool:
    return isinstance(user, AppUser) and user.is_token


class OidcProvider(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The configured provider; `spec` omits the client secret."""

    table: ClassVar[str] = "oidc"

    spec: OidcSpec
    stamp: str = ""
    sealed_client_secret: bytes = b""


class OidcEmailTrust(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Marks the OIDC provider with this `stamp` as trusted for unverified email addresses.

    If the provider is replaced, the stamp changes and this no longer applies.
    """

    table: ClassVar[str] = "oidc-email-trust"

    stamp: str


class EndedSession(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A signed-out session, kept until it would have expired."""

    table: ClassVar[str] = "ended-session"

    expires: datetime


class DeployerSidecar(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Marks a sidecar whose spec a deployer wrote. Its name is the service's ID."""

    table: ClassVar[str] = "deployer-sidecar"


class FormerPrivileges(KeyedObject, frozen=True, kw_only=True, gc=False):
    """When a service was last privileged. Its name is the service's ID."""

    table: ClassVar[str] = "former-privileges"

    until: datetime


class WithheldFiles(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The files that only privileged services of an app have mounted, keyed by the app.

    Attributes:
        sources: pairs of `config` and an ID, `image` and a digest, or `volume` and a name.
    """

    table: ClassVar[str] = "withheld-files"

    sources: tuple[tuple[str, str], ...] = ()


class DeployerImages(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The images that deployers have tagged in one repository.

    Attributes:
        made: pairs of a tag and a digest, which is empty if it is not known.
        has_all_tags: too many tags to list, so every tag counts as set by a deployer.
    """

    table: ClassVar[str] = "deployer-images"

    made: tuple[tuple[str, str], ...] = ()
    has_all_tags: bool = False


class AppImages(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The newest images that users limited to an app have built or uploaded, keyed by app.

    The record outlives the app, as the images do.

    Attributes:
        made: full names with their digests, the oldest first.
    """

    table: ClassVar[str] = "app-images"

    made: tuple[str, ...] = ()


class PrivateRouteNames(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Names in a service's routing labels that count only inside its app, keyed by service ID.

    They are the middlewares, backends and forwardauth services that a limited user wrote.
    """

    table: ClassVar[str] = "private-route-names"

    names: tuple[str, ...] = ()
