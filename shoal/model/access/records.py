"""What the store keeps about access.

A *stamp* is a random value that sessions carry; replacing it ends them.
"""

from datetime import datetime
from typing import ClassVar

from shoal.model.access.api import DEFAULT_PORT, OidcSpec, Role
from shoal.model.objects import EPOCH, KeyedObject

SETTINGS_NAME = "settings"


class AccessSettings(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The port, the users' CA, and the certificate that all managers show there.

    Attributes:
        extra_names: names and addresses of the managers that users gave.
        names: those that `certificate` has.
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


class User(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A person or a program. Only the certificate with `fingerprint` is theirs."""

    table: ClassVar[str] = "user"

    name: str
    role: Role
    stamp: str = ""
    sealed_password_hash: bytes = b""
    fingerprint: str = ""
    certificate_expires: datetime | None = None


class OidcProvider(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The configured provider; `spec` is without the client's secret."""

    table: ClassVar[str] = "oidc"

    spec: OidcSpec
    stamp: str = ""
    sealed_client_secret: bytes = b""


class OidcEmailTrust(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Unverified email addresses count for the provider with this `stamp`.

    The stamp ends that when a manager of an earlier version replaces the provider.
    """

    table: ClassVar[str] = "oidc-email-trust"

    stamp: str


class EndedSession(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A session that was logged out of, kept until it would have expired."""

    table: ClassVar[str] = "ended-session"

    expires: datetime


class DeployerSidecar(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A deployer has written a spec of this sidecar; its name is the service's id."""

    table: ClassVar[str] = "deployer-sidecar"


class DeployerImages(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The images that deployers have named in one repository.

    Attributes:
        made: pairs of a tag and a digest, which is empty if it is not known.
        has_all_tags: there were too many to list, so every tag counts as theirs.
    """

    table: ClassVar[str] = "deployer-images"

    made: tuple[tuple[str, str], ...] = ()
    has_all_tags: bool = False
