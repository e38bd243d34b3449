"""Stores the registry credentials of a service, encrypted, in the service object.

A service keeps only its most recent credentials. They apply only while its image comes from the
registry they were given for, so that one registry never gets another's password. The value is
the `X-Registry-Auth` header; the API never returns it. Agents get it with the service's tasks.
"""

from collections.abc import Iterator, Mapping
from typing import override

from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.defaults import image_registry
from shoal.model.formats.registry_auth import bind_auth, decode_auth, encode_auth, unbind_auth
from shoal.model.ids import ServiceID
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec


def _name(service: ServiceID) -> str:
    return f"registry/{service}"


def seal_registry_auth(
    sealer: Sealer, service: ServiceID, text: str, spec: ServiceSpec
) -> bytes:
    """Encrypt credentials for `Service.registry_auth`, bound to the image's registry."""
    if not text:
        return b""
    return sealer.seal(bind_auth(text, image_registry(spec)).encode(), _name(service))


def registry_auth_of(sealer: Sealer, service: Service) -> str:
    """Return the credentials to pull the service's image with; empty if there are none."""
    if not service.registry_auth:
        return ""
    return unbind_auth(_open(sealer, service), image_registry(service.spec))


class RegistryLogins(Mapping[ServiceID, str]):
    """The credentials of all services, each decrypted when it is read."""

    def __init__(self, view: View, sealer: Sealer) -> None:
        self._view = view
        self._sealer = sealer

    @override
    def __getitem__(self, key: ServiceID) -> str:
        if (service := self._view.service(key)) is None:
            raise KeyError(key)
        return registry_auth_of(self._sealer, service)

    @override
    def __iter__(self) -> Iterator[ServiceID]:
        return (service.id for service in self._view.services())

    @override
    def __len__(self) -> int:
        return len(tuple(self._view.services()))


def keeps_login(sealer: Sealer, before: Service, after: Service) -> bool:
    """Whether an update keeps the same credentials for the same registry."""
    if not before.registry_auth or not after.registry_auth:
        return False
    registry = image_registry(before.spec)
    old, new = _open(sealer, before), _open(sealer, after)
    # COMPAT(stored 0.1): 0.1 stored no registry, and an update adds it.
    return (unbind_auth(old, registry) or old) == (unbind_auth(new, registry) or new)


def _open(sealer: Sealer, service: Service) -> str:
    return sealer.open(service.registry_auth, _name(service.id)).decode()


def read_header(text: str) -> str:
    """Check `X-Registry-Auth`, and re-encode it in one form; "" if it has no credentials."""
    auth = decode_auth(text)
    return encode_auth(auth) if auth is not None else ""
