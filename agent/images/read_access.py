"""Authorizes other nodes to read manifests from this host or relay through it.

A node presents a ticket (`shoal.common.pki.image_tickets`).
"""

from collections.abc import Callable

import msgspec

from shoal.common.clock import Clock
from shoal.common.pki.certificates import Peer
from shoal.common.pki.image_tickets import LIFETIME, Signers
from shoal.model.errors import PermissionDenied


class Reader(msgspec.Struct, frozen=True):
    """A node that reads an image from this host, with its ticket if it has one."""

    node: str
    token: str


class ReadAccess:
    """Authorizes each image read anew, so a demotion or a new CA takes effect immediately."""

    def __init__(self, signers: Callable[[], Signers], clock: Clock) -> None:
        self._signers = signers
        self.clock = clock

    def reader(self, peer: Peer, relayed_for: str, token: str) -> Reader | None:
        """Return the node to authorize; None for a manager without a ticket (trusted)."""
        if not self._signers().include(peer):
            return Reader(peer.node_id, token)
        return Reader(relayed_for or peer.node_id, token) if relayed_for or token else None

    def manifests(self, reader: Reader) -> list[str]:
        """Return the manifests that a node may read; PermissionDenied for a bad ticket."""
        if not reader.token:
            return []
        signers = self._signers()
        ticket = signers.verify(reader.token, reader.node)
        if ticket.holder != signers.own.node_id:
            raise PermissionDenied(f"the ticket is for reading from node {ticket.holder}")
        # In both directions, because the clock may have been set back.
        if abs(self.clock.now() - ticket.issued) >= LIFETIME:
            raise PermissionDenied("the ticket has expired")
        return [ticket.manifest]

    def check_relay(self, reader: Reader, holder: str) -> None:
        """Refuse to relay to a node that no manager authorized for this reader."""
        ticket = self._signers().verify(reader.token, reader.node) if reader.token else None
        if ticket is None or ticket.address != holder:
            raise PermissionDenied(f"node {reader.node} has no ticket for {holder}")
