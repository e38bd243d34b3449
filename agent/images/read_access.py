"""Authorizes other nodes to read manifests from this host or relay through it.

A node presents a ticket (`shoal.common.pki.image_tickets`).

COMPAT(peer 0.2): Version 0.2.0 has no tickets: if a transfer involves such a node, the manager
stores a grant in this host's memory instead.
"""

from collections.abc import Callable
from datetime import datetime

import msgspec

from shoal.common.clock import Clock
from shoal.common.pki.certificates import Peer
from shoal.common.pki.image_tickets import LIFETIME, Signers
from shoal.model.errors import PermissionDenied


class Reader(msgspec.Struct, frozen=True):
    """A node that reads an image from this host, with its ticket if it has one."""

    node: str
    token: str


class Grants:
    """Permissions for nodes without a ticket; they last as long as a ticket."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._until: dict[tuple[str, str], datetime] = {}

    def add(self, node: str, subject: str) -> None:
        self._forget_expired()
        self._until[node, subject] = self._clock.now() + LIFETIME

    def of(self, node: str) -> list[str]:
        self._forget_expired()
        return [subject for owner, subject in self._until if owner == node]

    def _forget_expired(self) -> None:
        now = self._clock.now()
        self._until = {key: end for key, end in self._until.items() if now < end}


class ReadAccess:
    """Authorizes each image read anew, so a demotion or a new CA takes effect immediately."""

    def __init__(self, signers: Callable[[], Signers], clock: Clock) -> None:
        self._signers = signers
        self.clock = clock
        self.granted_manifests = Grants(clock)
        self.granted_relays = Grants(clock)

    def reader(self, peer: Peer, relayed_for: str, token: str) -> Reader | None:
        """Return the node to authorize; None for a manager without a ticket (trusted)."""
        if not self._signers().include(peer):
            return Reader(peer.node_id, token)
        return Reader(relayed_for or peer.node_id, token) if relayed_for or token else None

    def manifests(self, reader: Reader) -> list[str]:
        """Return the manifests that a node may read; PermissionDenied for a bad ticket."""
        if not reader.token:
            return self.granted_manifests.of(reader.node)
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
        if reader.token:
            named = [self._signers().verify(reader.token, reader.node).address]
        else:
            named = self.granted_relays.of(reader.node)
        if holder not in named:
            raise PermissionDenied(f"node {reader.node} has no ticket for {holder}")
