"""Signs certificates with the cluster's CAs: for nodes, etcd peers, the ingress and users.

etcd has its own CA because etcd 3.4 accepts every certificate that its trusted CA has signed.
Only managers get certificates from it, so a worker's certificate never grants access to a peer
port. Both CAs use only the public key of a signing request. Callers pass the time and decide
what may be signed; root rotation is in `rotation_steps`.
"""

import ipaddress
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import ClassVar, Self

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

from shoal.common.pki.certificates import (
    BACKDATE,
    ETCD_UNIT,
    UNIT_OF_ROLE,
    Role,
    load_chain,
    load_key,
    new_key_pem,
    public_key_bytes,
    server_names,
    to_pem,
)
from shoal.model.errors import FailedPrecondition, InvalidArgument, PermissionDenied

DEFAULT_LIFETIME = timedelta(days=90)
MINIMUM_LIFETIME = timedelta(hours=1)
ROOT_LIFETIME = timedelta(days=20 * 365)
_ALWAYS = datetime(1970, 1, 1, tzinfo=UTC)
"""The start of roots and etcd's certificates. Nothing could renew them if they were signed
while the clock was ahead."""
_EARLIEST_ROOT = datetime(2020, 1, 1, tzinfo=UTC)
"""A root that is created with an unset clock counts its lifetime from here."""

_SERVER, _CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
_CURVES = ("secp256r1", "secp384r1", "secp521r1")


class Subject(Struct, frozen=True, kw_only=True):
    """A certificate's subject, according to the store. `addresses` are IP addresses."""

    node_id: str
    role: Role
    cluster_id: str
    addresses: tuple[str, ...] = ()


class _Root:
    """A self-signed certificate and its key."""

    def __init__(self, certificate_pem: bytes, key_pem: bytes) -> None:
        self.certificate = load_chain(certificate_pem, what="root certificate")[0]
        self.key = load_key(key_pem)
        self.key_pem = key_pem
        self._check()

    def _check(self) -> None:
        if public_key_bytes(self.certificate.public_key()) != public_key_bytes(
            self.key.public_key()
        ):
            raise InvalidArgument("the CA key does not belong to the CA certificate")
        try:
            limits = self.certificate.extensions.get_extension_for_class(x509.BasicConstraints)
        except x509.ExtensionNotFound as error:
            raise InvalidArgument("the CA certificate does not say that it is a CA") from error
        if not limits.value.ca:
            raise InvalidArgument("the CA certificate says that it is not a CA")

    @classmethod
    def create(cls, name: str, now: datetime) -> Self:
        key_pem = new_key_pem()
        key = load_key(key_pem)
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(_ALWAYS)
            .not_valid_after(max(now, _EARLIEST_ROOT) + ROOT_LIFETIME)
            .add_extension(x509.BasicConstraints(ca=True, path_length=1), critical=True)
            .add_extension(_usage(signs_certificates=True), critical=True)
            .add_extension(
                x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False
            )
        )
        return cls(to_pem([builder.sign(key, hashes.SHA256())]), key_pem)

    def issue(
        self,
        key: ec.EllipticCurvePublicKey,
        subject: x509.Name,
        names: Sequence[x509.GeneralName],
        now: datetime,
        lifetime: timedelta,
        purposes: Sequence[x509.ObjectIdentifier] = (_SERVER, _CLIENT),
        since: datetime | None = None,
    ) -> bytes:
        """Sign a certificate; it never outlives the root."""
        if lifetime < MINIMUM_LIFETIME:
            raise InvalidArgument(
                f"certificates must be valid for at least {MINIMUM_LIFETIME}, not {lifetime}",
                field="CAConfig.NodeCertExpiry",
            )
        if self.certificate.not_valid_after_utc <= now:
            raise FailedPrecondition("the CA certificate has expired; rotate it first")
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self.certificate.subject)
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(since or now - BACKDATE)
            .not_valid_after(min(now + lifetime, self.certificate.not_valid_after_utc))
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(signs_certificates=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()),
                critical=False,
            )
        )
        return to_pem([builder.sign(self.key, hashes.SHA256())])


class _Authority:
    """A CA with one root, whose common name is `NAME`."""

    NAME: ClassVar[str]

    def __init__(self, certificate_pem: bytes, key_pem: bytes) -> None:
        """Load the CA; raise InvalidArgument unless certificate and key form a valid CA."""
        self._root = _Root(certificate_pem, key_pem)

    @classmethod
    def create(cls, now: datetime, suffix: str = "") -> Self:
        """Create a new root; `suffix` is added to its name."""
        root = _Root.create(cls.NAME + suffix, now)
        return cls(to_pem([root.certificate]), root.key_pem)

    @property
    def root(self) -> x509.Certificate:
        return self._root.certificate

    @property
    def roots_pem(self) -> bytes:
        return to_pem([self._root.certificate])

    @property
    def key_pem(self) -> bytes:
        """The key, which must be encrypted before it is stored."""
        return self._root.key_pem


class ClusterAuthority(_Authority):
    """The CA that signs the certificates of nodes."""

    NAME = "swarm-ca"

    def sign(
        self,
        csr_pem: bytes,
        subject: Subject,
        now: datetime,
        lifetime: timedelta = DEFAULT_LIFETIME,
    ) -> bytes:
        """Return a node's certificate in PEM. Only the request's public key is used."""
        names = server_names(subject.node_id, subject.role, subject.cluster_id)
        return self._root.issue(
            requested_key(csr_pem),
            _name(subject.node_id, UNIT_OF_ROLE[subject.role], subject.cluster_id),
            _alternative_names(names, subject.addresses),
            now,
            lifetime,
        )


class EtcdAuthority(_Authority):
    """The CA for connections between etcd members; only managers have its certificates."""

    NAME = "swarm-etcd-ca"

    def sign(
        self,
        csr_pem: bytes,
        subject: Subject,
        now: datetime,
    ) -> bytes:
        """Return a manager's etcd certificate; PermissionDenied for a worker.

        The subject's addresses must include the one that other members connect to, because they
        check it against the certificate. The certificate is valid as long as its CA: if it
        expired while all managers were off, they could not reach a quorum to renew it. etcd's
        member list keeps former managers out.
        """
        if subject.role is not Role.MANAGER:
            raise PermissionDenied(
                f"node {subject.node_id} is a {subject.role}; etcd is for managers only"
            )
        return self._root.issue(
            requested_key(csr_pem),
            _name(subject.node_id, ETCD_UNIT, subject.cluster_id),
            _alternative_names((subject.node_id,), subject.addresses),
            max(now, _EARLIEST_ROOT),
            ROOT_LIFETIME,
            since=_ALWAYS,
        )


class IngressAuthority(_Authority):
    """The CA for ingress domains without a public certificate; nodes do not trust it."""

    NAME = "Shoal ingress CA"

    def sign(
        self, key_pem: bytes, names: Sequence[str], addresses: Sequence[str], now: datetime
    ) -> bytes:
        """Sign a server certificate, without a common name since domains may be too long."""
        return self._root.issue(
            load_key(key_pem).public_key(),
            x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "Shoal ingress")]),
            _alternative_names(names, addresses),
            now,
            DEFAULT_LIFETIME,
        )


class AccessAuthority(_Authority):
    """The CA for users and the user API port; nodes do not trust it."""

    NAME = "Shoal access CA"

    def sign_server(
        self,
        key_pem: bytes,
        names: Sequence[str],
        addresses: Sequence[str],
        now: datetime,
        lifetime: timedelta,
    ) -> bytes:
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Shoal dashboard")])
        key, hosts = load_key(key_pem).public_key(), _alternative_names(names, addresses)
        return self._root.issue(key, subject, hosts, now, lifetime, [_SERVER])

    def sign_user(self, csr: str, name: str, now: datetime, lifetime: timedelta) -> bytes:
        """Return a client-only certificate, so that no user can impersonate a manager."""
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        uri = x509.UniformResourceIdentifier(f"urn:shoal:user:{name}")
        key = requested_key(csr.encode())
        return self._root.issue(key, subject, [uri], now, lifetime, [_CLIENT])


def requested_key(csr_pem: bytes) -> ec.EllipticCurvePublicKey:
    """Return the public key of a signing request; InvalidArgument if its signature is wrong."""
    try:
        request = x509.load_pem_x509_csr(csr_pem)
        key = request.public_key()
        proven = request.is_signature_valid
    except (ValueError, UnsupportedAlgorithm, InvalidSignature) as error:
        raise InvalidArgument(f"the signing request cannot be read: {error}") from error
    if not isinstance(key, ec.EllipticCurvePublicKey) or key.curve.name not in _CURVES:
        raise InvalidArgument("the signing request must have an ECDSA key, P-256 or larger")
    if not proven:
        raise InvalidArgument("the signing request is not signed by its own key")
    return key


def _name(common: str, unit: str, organization: str) -> x509.Name:
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit),
            x509.NameAttribute(NameOID.COMMON_NAME, common),
        ]
    )


def _alternative_names(
    names: Sequence[str], addresses: Sequence[str]
) -> list[x509.GeneralName]:
    found: list[x509.GeneralName] = [x509.DNSName(name) for name in names]
    for address in addresses:
        try:
            found.append(x509.IPAddress(ipaddress.ip_address(address)))
        except ValueError as error:
            raise InvalidArgument(f"{address!r} is not an IP address") from error
    return found


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
