"""Tickets: a manager's signed permission for one node to read one image from another.

A manager signs with its node key and attaches its certificate, so a node can verify a ticket
with the cluster's roots and the list of managers. A ticket is not secret: it is valid only on a
TLS connection from the node that it names.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from datetime import datetime, timedelta
from typing import Annotated

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from shoal.common.pki.certificates import Peer, Role, find_root, load_chain, load_key, peer_of
from shoal.common.pki.identity import Identity
from shoal.model.errors import PermissionDenied, Unauthenticated

LIFETIME = timedelta(minutes=10)
_PURPOSE = b"shoal image ticket 1\0"
"""A prefix signed with each ticket, so other signed data cannot pass as a ticket."""
_DAMAGED = (
    ValueError,
    InvalidSignature,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    msgspec.DecodeError,
    Unauthenticated,
)

Instant = Annotated[datetime, msgspec.Meta(tz=True)]


class Ticket(msgspec.Struct, frozen=True, kw_only=True):
    """The node `reader` may read `manifest` and its blobs from the node `holder`.

    Attributes:
        manifest: a manifest digest, or a layer digest for that layer alone.
        address: the holder's IP address, for a manager that relays the transfer.
        issued: the issue time by the holder's clock, so clock skew does not matter.
    """

    reader: str
    manifest: str
    holder: str
    address: str
    issued: Instant


def sign(ticket: Ticket, manager: Identity) -> str:
    """Return the ticket as a bearer token."""
    content = msgspec.json.encode(ticket)
    signature = load_key(manager.key_pem).sign(_PURPOSE + content, ec.ECDSA(hashes.SHA256()))
    signer = load_chain(manager.certificate_pem)[0].public_bytes(serialization.Encoding.DER)
    return b".".join(map(urlsafe_b64encode, (content, signer, signature))).decode()


class Signers(msgspec.Struct, frozen=True):
    """Verifies image tickets on the node `own` against the current list of managers."""

    own: Identity
    managers: frozenset[str]

    def include(self, peer: Peer) -> bool:
        """Whether a peer is a current manager, not just one by its certificate."""
        return (
            peer.role is Role.MANAGER
            and peer.cluster_id == self.own.cluster_id
            and peer.node_id in self.managers
        )

    def verify(self, token: str, reader: str) -> Ticket:
        """Verify and return a node's ticket. The holder must check its expiry.

        Raises:
            PermissionDenied: no current manager signed it for this node.
        """
        try:
            content, signer, signature = map(urlsafe_b64decode, token.split("."))
            key = self._key_of(x509.load_der_x509_certificate(signer))
            key.verify(signature, _PURPOSE + content, ec.ECDSA(hashes.SHA256()))
            ticket = msgspec.json.decode(content, type=Ticket)
        except _DAMAGED as error:
            raise PermissionDenied("the ticket is damaged or forged") from error
        if ticket.reader != reader:
            raise PermissionDenied(f"the ticket is for node {ticket.reader}, not for {reader}")
        return ticket

    def _key_of(self, signer: x509.Certificate) -> ec.EllipticCurvePublicKey:
        if find_root([signer], load_chain(self.own.roots_pem)) is None:
            raise PermissionDenied("the ticket's signer has no certificate of the cluster's CA")
        peer, key = peer_of(signer), signer.public_key()
        if not self.include(peer) or not isinstance(key, ec.EllipticCurvePublicKey):
            raise PermissionDenied(f"the ticket's signer {peer.node_id} is not a manager")
        return key
