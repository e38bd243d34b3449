"""Read and check the certificate files that a user configured for the API on TCP.

They are dockerd's settings `tlscacert`, `tlscert` and `tlskey`. The agent serves with them
(`agent.api.listeners.tcp_access`), `shoal doctor` checks them.
"""

import shlex
import ssl
from datetime import datetime
from pathlib import Path
from typing import override

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
from msgspec import Struct

from shoal.common.host.config import HostConfig
from shoal.common.pki.certificates import to_pem
from shoal.common.pki.tls import server_context_of
from shoal.model.errors import Internal, InvalidArgument
from shoal.model.formats.utf8 import decode_file

_Key = RSAPrivateKey | EllipticCurvePrivateKey | Ed25519PrivateKey


class TlsFiles(Struct, frozen=True, kw_only=True):
    """The content of the three files when they were read.

    Attributes:
        names: setting and path of `authorities` and of `chain`, for messages.
    """

    authorities: tuple[x509.Certificate, ...]
    chain: tuple[x509.Certificate, ...]
    key_pem: bytes
    names: tuple[str, str]

    @override
    def __repr__(self) -> str:
        return self.names[1]  # never the key

    @property
    def certificate_pem(self) -> bytes:
        return to_pem(self.chain)

    @property
    def roots_pem(self) -> bytes:
        return to_pem(self.authorities)

    def context(self) -> ssl.SSLContext:
        """Return a server context that requires a client certificate from these CAs.

        Raises:
            InvalidArgument: OpenSSL rejects the files, for example because the key is too
                short.
        """
        try:
            context = server_context_of(self, ssl.CERT_REQUIRED)
        except (Internal, ssl.SSLError) as error:
            reason = error.__cause__ or error
            raise InvalidArgument(f"{self.names[1]} cannot be used: {reason}") from error
        # Trust intermediate authorities in the file too, as Go does.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        return context

    def describe_expired(self, at: datetime) -> tuple[str, ...]:
        """Return a message for each file with a certificate that has expired at that time."""
        return tuple(
            f"{name} expired at {found.isoformat()}"
            for name, found in self.expiry_dates()
            if found <= at
        )

    def expiry_dates(self) -> tuple[tuple[str, datetime], ...]:
        """Return each file's name and when the first of its certificates expires."""
        ends = (
            min(c.not_valid_after_utc for c in all_) for all_ in (self.authorities, self.chain)
        )
        return tuple(zip(self.names, ends, strict=True))


def read_tls_files(config: HostConfig) -> TlsFiles:
    """Read the files that a host's configuration names.

    Raises:
        InvalidArgument: a file is invalid; the message names it and the expected content.
    """
    authorities = _read_certificates(f"tlscacert {config.tlscacert}", config.tlscacert)
    name = f"tlscert {config.tlscert}"
    chain = _read_certificates(name, config.tlscert)
    key = _read_key(f"tlskey {config.tlskey}", config.tlskey)
    if key.public_key() != chain[0].public_key():
        raise InvalidArgument(
            f"tlskey {config.tlskey} is not the key of the (first) certificate in {name}",
            field="tlskey",
        )
    pem = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    names = (f"tlscacert {config.tlscacert}", name)
    return TlsFiles(authorities=authorities, chain=chain, key_pem=pem, names=names)


def _read_text(name: str, path: str) -> bytes:
    try:
        return decode_file(Path(path).read_bytes(), name).encode()
    except OSError as error:
        raise InvalidArgument(f"{name} cannot be read: {error.strerror}") from error


def _read_certificates(name: str, path: str) -> tuple[x509.Certificate, ...]:
    text = _read_text(name, path)
    try:
        return tuple(x509.load_pem_x509_certificates(text))
    except ValueError as error:
        raise InvalidArgument(
            f"{name} holds no certificate in PEM (-----BEGIN CERTIFICATE-----)"
        ) from error


def _read_key(name: str, path: str) -> _Key:
    text = _read_text(name, path)
    try:
        key = serialization.load_pem_private_key(text, password=None)
    except TypeError as error:
        raise InvalidArgument(
            f"{name} has a passphrase, which Shoal cannot prompt for: `openssl pkey -in"
            f" {shlex.quote(str(path))}` writes the key without it"
        ) from error
    except ValueError as error:
        raise InvalidArgument(
            f"{name} holds no private key in PEM (-----BEGIN PRIVATE KEY-----)"
        ) from error
    if not isinstance(key, _Key):
        raise InvalidArgument(f"{name} holds a key that cannot sign: use an EC or RSA key")
    return key
