"""Read node certificates, and create keys and signing requests for them.

The format is Swarm's: CN is the node ID, OU the role, O the cluster ID. The DNS names let
ordinary TLS hostname verification check that a peer is a manager of this cluster, whatever
address was dialled. `manager.ca.authority` signs certificates, `shoal.common.pki.identity`
stores them.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from enum import StrEnum
from functools import lru_cache
from itertools import pairwise

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from msgspec import Struct

from shoal.model.errors import InvalidArgument, Unauthenticated
from shoal.model.ids import ClusterID, NodeID

BACKDATE = timedelta(hours=1)
"""How far a certificate is backdated, for hosts with slow clocks."""

ETCD_UNIT = "swarm-etcd"
"""OU of etcd peer certificates. Not a role, so they are never accepted as node certificates."""


class Role(StrEnum):
    """A node's role in the cluster."""

    MANAGER = "manager"
    WORKER = "worker"


ROLE_OF_UNIT = {"swarm-manager": Role.MANAGER, "swarm-worker": Role.WORKER}
UNIT_OF_ROLE = {role: unit for unit, role in ROLE_OF_UNIT.items()}


class Peer(Struct, frozen=True, kw_only=True):
    """The node at the other end of a connection, as proved by its certificate."""

    node_id: NodeID
    role: Role
    cluster_id: ClusterID
    not_after: datetime


def role_name(role: Role) -> str:
    """Return the TLS server name for a role, for joining nodes that lack the cluster ID."""
    return f"{role}.shoal"


def cluster_role_name(role: Role, cluster_id: str) -> str:
    """Return the TLS server name for a role in one specific cluster."""
    return f"{role}.{cluster_id}.shoal"


def server_names(node_id: str, role: Role, cluster_id: str) -> tuple[str, ...]:
    """Return all DNS names of a node's certificate; the node ID is for calls to that node."""
    return (node_id, role_name(role), cluster_role_name(role, cluster_id))


def new_key_pem() -> bytes:
    """Create a private key (ECDSA P-256) as unencrypted PKCS #8."""
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def load_key(key_pem: bytes) -> ec.EllipticCurvePrivateKey:
    """Return the private key of a PEM; InvalidArgument unless it is an elliptic curve key."""
    try:
        key = serialization.load_pem_private_key(key_pem, password=None)
    except (ValueError, TypeError) as error:
        raise InvalidArgument(f"the private key cannot be read: {error}") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise InvalidArgument("the private key must be an elliptic curve key")
    return key


def new_csr_pem(key_pem: bytes) -> bytes:
    """Create a signing request with an empty subject: the CA decides everything but the key."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    request = builder.sign(load_key(key_pem), hashes.SHA256())
    return request.public_bytes(serialization.Encoding.PEM)


def load_chain(pem: bytes, *, what: str = "certificate") -> list[x509.Certificate]:
    """Parse a PEM certificate chain; `what` names it in error messages."""
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError as error:
        raise InvalidArgument(f"the {what} cannot be read: {error}") from error


def to_pem(certificates: Sequence[x509.Certificate]) -> bytes:
    """Encode certificates as PEM, in the given order."""
    return b"".join(c.public_bytes(serialization.Encoding.PEM) for c in certificates)


def public_key_bytes(key: object) -> bytes:
    """Encode a public key, to compare it with another."""
    if not isinstance(key, ec.EllipticCurvePublicKey):
        raise InvalidArgument("the key must be an elliptic curve key")
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _single_value(name: x509.Name, oid: x509.ObjectIdentifier) -> str | None:
    values = [str(attribute.value) for attribute in name.get_attributes_for_oid(oid)]
    return values[0] if len(values) == 1 else None


def peer_of(certificate: x509.Certificate) -> Peer:
    """Return the node that a certificate belongs to; Unauthenticated if it is not a node's.

    The signature is not checked: call this only with a certificate that TLS has verified.
    """
    node_id = _single_value(certificate.subject, NameOID.COMMON_NAME)
    unit = _single_value(certificate.subject, NameOID.ORGANIZATIONAL_UNIT_NAME)
    cluster_id = _single_value(certificate.subject, NameOID.ORGANIZATION_NAME)
    role = ROLE_OF_UNIT.get(unit or "")
    if not node_id or not cluster_id or role is None:
        raise Unauthenticated(
            f"the certificate of {certificate.subject.rfc4514_string()!r} is not a node's: "
            "it needs a node id, a cluster id, and swarm-manager or swarm-worker as its unit"
        )
    return Peer(
        node_id=NodeID(node_id),
        role=role,
        cluster_id=ClusterID(cluster_id),
        not_after=certificate.not_valid_after_utc,
    )


@lru_cache(maxsize=4096)
def peer_of_der(der: bytes) -> Peer:
    """`peer_of` for DER, as Python's TLS returns it; cached, because every request needs it."""
    return peer_of(x509.load_der_x509_certificate(der))


@lru_cache(maxsize=4096)
def peer_of_pem(pem: bytes) -> Peer:
    """`peer_of` for PEM, as gRPC returns it; cached, because every call needs it."""
    return peer_of(x509.load_pem_x509_certificate(pem))


def find_root(
    chain: Sequence[x509.Certificate], roots: Sequence[x509.Certificate]
) -> x509.Certificate | None:
    """Return the root that signed a chain; None if no root did or the chain is broken.

    Each certificate of the chain must be signed by the next, the last one by the root.
    """
    if not all(signed_by(signed, signer) for signed, signer in pairwise(chain)):
        return None
    return next((root for root in roots if signed_by(chain[-1], root)), None)


def trust_fingerprint(issuer: x509.Certificate, roots: Sequence[x509.Certificate]) -> str:
    """Return a fingerprint of the issuer and the trusted roots."""
    return f"{_fingerprint(issuer)}<{'+'.join(sorted(map(_fingerprint, roots)))}"


def _fingerprint(certificate: x509.Certificate) -> str:
    return certificate.fingerprint(hashes.SHA256()).hex()[:16]


def signed_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True
