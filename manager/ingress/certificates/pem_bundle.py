"""Reads a certificate, its chain and its key from PEM, as users and authorities provide it.

Blocks may be in any order, duplicated, indented, separated by text, and use any line endings.
The result is normalized to a form that every TLS server accepts.
"""

import re
from collections.abc import Iterator, Sequence
from datetime import datetime

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

from manager.ingress.certificates.inventory import certificate_id
from manager.store.encryption import Sealer
from shoal.common.error_text import printable
from shoal.common.pki.certificates import load_chain, signed_by, to_pem
from shoal.model.errors import InvalidArgument
from shoal.model.ingress.certificates import MAX_PEM_BYTES, Certificate, Source

_BEGIN = re.compile(r"-----BEGIN ([A-Z0-9 ]{1,40})-----")
_CURVES = ("secp256r1", "secp384r1", "secp521r1")


class Bundle(Struct, frozen=True, kw_only=True):
    """A server certificate with its issuer chain, its names, and its key."""

    chain: Sequence[x509.Certificate]
    names: tuple[str, ...]
    key_pem: bytes

    def sealed(self, source: Source, sealer: Sealer, now: datetime) -> Certificate:
        """Return the record to store, with the key encrypted."""
        identity, leaf = certificate_id(source, self.names), self.chain[0]
        return Certificate(
            id=identity,
            created_at=now,
            updated_at=now,
            source=source,
            names=self.names,
            chain=to_pem(self.chain).decode(),
            sealed_key=sealer.seal(self.key_pem, identity),
            not_before=leaf.not_valid_before_utc,
            not_after=leaf.not_valid_after_utc,
            issuer=_short_name(leaf.issuer),
        )


def read_bundle(pem: str) -> Bundle:
    """Parse a PEM key with its certificate chain; raise InvalidArgument if unusable."""
    if len(pem) > MAX_PEM_BYTES:
        raise InvalidArgument(
            f"certificate, chain and key may have {MAX_PEM_BYTES // 1024} KiB together"
        )
    blocks = list(dict.fromkeys(_blocks(pem)))
    certificates = [load_chain(block)[0] for label, block in blocks if label == "CERTIFICATE"]
    if not certificates:
        found = ", ".join(label for label, _ in blocks) or "no PEM"
        raise InvalidArgument(f"there is no block -----BEGIN CERTIFICATE----- (found: {found})")
    key = _private_key([block for label, block in blocks if label.endswith("PRIVATE KEY")])
    key_pem = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    try:  # the parts of a certificate are parsed when they are first used
        chain = _chain(certificates, key)
        return Bundle(chain=chain, names=_server_names(chain[0]), key_pem=key_pem)
    except (ValueError, UnsupportedAlgorithm, x509.DuplicateExtension) as error:
        raise InvalidArgument(f"the certificate cannot be read: {error}") from error


def _blocks(pem: str) -> Iterator[tuple[str, bytes]]:
    # PEM copied from JSON or an environment variable has line endings written as `\n`.
    parts = _BEGIN.split(" ".join(re.sub(r"\\[rn]", " ", pem).split()))
    for label, rest in zip(parts[1::2], parts[2::2], strict=True):
        body, end, _ = rest.partition(f"-----END {label}-----")
        if not end:
            raise InvalidArgument(f"the line -----END {label}----- is missing: is it cut off?")
        if label.startswith("ENCRYPTED") or "Proc-Type:" in body:
            raise InvalidArgument(
                "the private key has a passphrase: remove it with"
                " `openssl pkey -in KEY -out plain.key`"
            )
        yield label, f"-----BEGIN {label}-----\n{''.join(body.split())}\n{end}\n".encode()


def _private_key(blocks: Sequence[bytes]) -> PrivateKeyTypes:
    if len(blocks) != 1:
        raise InvalidArgument(
            f"there are {len(blocks)} private keys: give one certificate at a time"
            if blocks
            else "there is no block -----BEGIN PRIVATE KEY-----: give the key's file as well"
        )
    try:
        key = serialization.load_pem_private_key(blocks[0], password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise InvalidArgument(
            "the private key is damaged, or none of PKCS #8, PKCS #1 and SEC 1"
        ) from error
    if not (
        (isinstance(key, rsa.RSAPrivateKey) and key.key_size >= 2048)
        or (isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name in _CURVES)
        or isinstance(key, ed25519.Ed25519PrivateKey)
    ):
        raise InvalidArgument(
            "the key must be RSA of 2048 bits or more, ECDSA P-256, P-384 or P-521, or Ed25519"
        )
    return key


def _chain(
    certificates: Sequence[x509.Certificate], key: PrivateKeyTypes
) -> list[x509.Certificate]:
    """Return the latest-expiring certificate for the key, followed by its issuers."""
    matching = [
        certificate
        for certificate in certificates
        if certificate.public_key() == key.public_key()
    ]
    if not matching:
        raise InvalidArgument(
            "the private key does not belong to the certificate: give the key with which the"
            " certificate was requested"
        )
    chain = [max(matching, key=lambda one: one.not_valid_after_utc)]
    rest = [certificate for certificate in certificates if certificate not in matching]
    while signers := [candidate for candidate in rest if signed_by(chain[-1], candidate)]:
        chain.append(signers[0])
        rest.remove(signers[0])
    return chain


def _server_names(leaf: x509.Certificate) -> tuple[str, ...]:
    names: list[str] = []
    for extension in leaf.extensions:
        value = extension.value
        if isinstance(value, x509.SubjectAlternativeName):
            names += value.get_values_for_type(x509.DNSName)
            names += map(str, value.get_values_for_type(x509.IPAddress))
        elif isinstance(value, x509.ExtendedKeyUsage) and not {
            ExtendedKeyUsageOID.SERVER_AUTH,
            ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE,
        }.intersection(value):
            raise InvalidArgument(
                "the certificate is not for servers: its extended key usage lacks serverAuth"
            )
    if not names:
        raise InvalidArgument(
            f"the certificate of {_short_name(leaf.subject)!r} has no subject alternative name,"
            " so browsers refuse it: make it with `-addext subjectAltName=DNS:HOST`"
        )
    return tuple(dict.fromkeys(printable(name.lower()) for name in names))


def _short_name(name: x509.Name) -> str:
    parts = (NameOID.ORGANIZATION_NAME, NameOID.COMMON_NAME)
    values = (
        str(attribute.value) for oid in parts for attribute in name.get_attributes_for_oid(oid)
    )
    return printable(" ".join(values))
