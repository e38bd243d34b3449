"""The relayed packets that a host drops for now. `paths` decides it, `rules` applies it."""

from msgspec import Struct


class RelayBlocks(Struct, frozen=True, kw_only=True):
    """Mesh addresses of peers.

    Attributes:
        not_to: this host does not relay to them, because it reaches them through a relay
            itself. Their packets could go round in a circle.
        not_from: this host ignores their relayed packets while it tries a direct endpoint.
            Each of those packets would make WireGuard return to the relay.
    """

    not_to: frozenset[str] = frozenset()
    not_from: frozenset[str] = frozenset()
