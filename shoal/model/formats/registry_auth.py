"""Decode and encode registry credentials as Docker's clients send them. Pure.

`X-Registry-Auth` is a JSON object in base64; `X-Registry-Config` has one such object for each
registry. Clients differ: docker-py sends `"email": null` after a plain login and `Username`
with a credential helper, others omit the padding or use the alphabet with `+` and `/`.
"""

import base64
import binascii
from collections.abc import Mapping
from typing import override

import msgspec

from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import DEFAULT_DOMAIN
from shoal.model.formats.json_names import fold_keys

_DOCKER_HUB = frozenset({"index.docker.io", "registry-1.docker.io", DEFAULT_DOMAIN})
_TO_URL_SAFE = str.maketrans("+/", "-_")
# COMPAT(stored 0.2): Logins that versions up to 0.2.0 stored lack this field.
_BOUND_TO = "boundto"


class RegistryAuth(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Credentials for one registry.

    Attributes:
        identity_token: from a login that returned a token, so that the client need not store
            the password.
        registry_token: sent to the registry unchanged.
    """

    username: str = ""
    password: str = ""
    identity_token: str = msgspec.field(name="identitytoken", default="")
    registry_token: str = msgspec.field(name="registrytoken", default="")

    @property
    def has_credentials(self) -> bool:
        """Whether there are any credentials; logged-out clients send an empty object."""
        return bool(self.username or self.identity_token or self.registry_token)

    @override
    def __repr__(self) -> str:
        return f"RegistryAuth(username={self.username!r})"


def bind_auth(header: str, registry: str) -> str:
    """Bind the credentials in a stored header to one registry."""
    return _encode(_stored_fields(header) | {_BOUND_TO: registry})


def unbind_auth(header: str, registry: str) -> str:
    """Return a stored header's original value; empty if it is for another registry."""
    fields = _stored_fields(header)
    return _encode(fields) if fields.pop(_BOUND_TO, registry) == registry else ""


def _stored_fields(header: str) -> dict[str, object]:
    """Read any JSON object."""
    # COMPAT(stored 0.1): 0.1 stored what the client had sent.
    content = base64.urlsafe_b64decode(header.translate(_TO_URL_SAFE))
    return msgspec.json.decode(content, type=dict[str, object])


def _encode(value: object) -> str:
    return base64.urlsafe_b64encode(msgspec.json.encode(value)).decode()


def decode_auth(header: str) -> RegistryAuth | None:
    """Decode `X-Registry-Auth`; None if logged out, InvalidArgument if it is malformed."""
    auth = _decode(header, RegistryAuth, "X-Registry-Auth")
    return auth if auth is not None and auth.has_credentials else None


def encode_auth(auth: RegistryAuth) -> str:
    """Return credentials as the value of `X-Registry-Auth`."""
    return _encode(auth)


def decode_auths(header: str) -> Mapping[str, RegistryAuth]:
    """Return the credentials of `X-Registry-Config`, by the client's name of each registry.

    Raises:
        InvalidArgument: the header cannot be decoded.
    """
    found = _decode(header, dict[str, RegistryAuth], "X-Registry-Config") or {}
    return {registry: auth for registry, auth in found.items() if auth.has_credentials}


def auth_for(domain: str, auths: Mapping[str, RegistryAuth]) -> RegistryAuth | None:
    """Return the credentials for a registry, whether stored by its name or by its URL."""
    if domain in auths:
        return auths[domain]
    return next((auth for key, auth in auths.items() if registry_of(key) == domain), None)


def registry_of(address: str) -> str:
    """Return the registry of a `docker login` address; `docker.io` for Docker Hub.

    >>> registry_of("https://index.docker.io/v1/"), registry_of("r.example:5000")
    ('docker.io', 'r.example:5000')
    """
    scheme, separator, rest = address.strip().partition("://")
    host = (rest if separator else scheme).partition("/")[0]
    return DEFAULT_DOMAIN if not host or host.lower() in _DOCKER_HUB else host


def _decode[T](header: str, kind: type[T], name: str) -> T | None:
    text = header.strip().rstrip("=").translate(_TO_URL_SAFE)
    if not text:
        return None
    try:
        value = msgspec.json.decode(base64.b64decode(text, b"-_", validate=True, padded=False))
        return msgspec.convert(fold_keys(value, kind), kind | None)
    except (binascii.Error, ValueError, msgspec.MsgspecError, RecursionError) as error:
        raise InvalidArgument(f"invalid {name} header: {error}", field=name) from error
