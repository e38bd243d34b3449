"""The registry credentials that a stored rollout needs, encrypted with the data key."""

from collections.abc import Mapping

import msgspec

from manager.store.encryption import Sealer
from shoal.model.rollouts import AppRollout

INGRESS = "/ingress"
"""The key of Traefik's login in `Logins.new`. No service has this name."""

_Packed = tuple[dict[str, list[str]], dict[str, list[str]]]
"""The services by header: many share one, and a token may take kilobytes."""


class Logins(msgspec.Struct, frozen=True):
    """`X-Registry-Auth` by service, for its `new` image and for the `old` one."""

    new: Mapping[str, str]
    old: Mapping[str, str]


def seal_logins(sealer: Sealer, app: str, logins: Logins) -> bytes:
    """Return the value of `AppRollout.sealed`."""
    packed: _Packed = ({}, {})
    for services, headers in zip(packed, (logins.new, logins.old), strict=True):
        for name, header in headers.items():
            if header:
                services.setdefault(header, []).append(name)
    if not any(packed):
        return b""
    return sealer.seal(msgspec.json.encode(packed), AppRollout.id_for(app))


def open_logins(sealer: Sealer, rollout: AppRollout) -> Logins:
    if not rollout.sealed:
        return Logins({}, {})
    new, old = (
        {name: header for header, names in services.items() for name in names}
        for services in msgspec.json.decode(
            sealer.open(rollout.sealed, rollout.id), type=_Packed
        )
    )
    return Logins(new, old)
