"""API requests and responses for tokens: credentials for CI that are limited to apps.

GET    /shoal/v1/access/tokens        list[TokenStatus]
POST   /shoal/v1/access/tokens        TokenRequest -> CreatedToken
DELETE /shoal/v1/access/tokens/NAME
"""

from datetime import datetime

from shoal.model.access.api import Role
from shoal.model.formats.json_names import FullJSON


class TokenRequest(FullJSON, frozen=True, kw_only=True):
    """A new token.

    Attributes:
        name: by default `APP-ci`, with a number if that is taken.
        days: None for a token that is valid until it is removed.
        addresses: DNS names or IP addresses of managers; by default all managers' addresses.
    """

    apps: tuple[str, ...] = ()
    name: str = ""
    role: Role = Role.DEPLOYER
    days: int | None = None
    addresses: tuple[str, ...] = ()


class TokenStatus(FullJSON, frozen=True, kw_only=True):
    """A token, without its value."""

    name: str
    role: Role
    apps: tuple[str, ...]
    created: datetime
    created_by: str
    expires: datetime | None


class CreatedToken(TokenStatus, frozen=True, kw_only=True):
    """A new token. `token` is the value of `SHOAL_TOKEN`, and is not stored."""

    token: str
    addresses: tuple[str, ...]
    port: int
    warning: str = ""
