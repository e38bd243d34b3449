"""Certificates of the ingress: what is stored, what ingress hosts get, and what the API says.

A *name* is a host name in lower-case ASCII, a wildcard (`*.example.com`) or an IP address.
Every `sealed_key` is a private key in PEM, encrypted with the cluster's data key and bound to
the id of its object.
"""

from collections.abc import Mapping
from datetime import datetime
from enum import StrEnum

from msgspec import Struct, field

from shoal.model.formats.json_names import docker_name
from shoal.model.objects import EPOCH, KeyedObject

CHALLENGE_PATH = "/.well-known/acme-challenge/"
CERTIFICATES_ROUTE = "/shoal/v1/ingress/certificates"
CA_ROUTE = "/shoal/v1/ingress/ca"
MAX_PEM_BYTES = 64 * 1024


class Source(StrEnum):
    """Where a certificate comes from. Of two valid ones, the later source here is served."""

    CLUSTER = "cluster"
    ACME = "acme"
    OWN = "own"


class Certificate(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A certificate with its chain and key; `updated_at` is when the cluster got it.

    Attributes:
        directory: the ACME directory that it was ordered from.
        expired: set by the leader, so that what is delivered depends on the store alone.
    """

    table = "certificate"

    source: Source
    names: tuple[str, ...]
    chain: str
    sealed_key: bytes
    not_before: datetime
    not_after: datetime
    issuer: str = ""
    directory: str = ""
    expired: bool = False


class CertificateOrder(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The work on one name with an ACME authority, until its certificate is stored.

    Attributes:
        settings: a digest of the settings of the last try; other settings end the back-off.
        url: the open order at the authority, whose certificate will be for `sealed_key`.
        challenges: what ingress hosts answer below `CHALLENGE_PATH`, by token.
        dns_value: a TXT record that the hook may have set and has not removed.
        placed: when the latest orders were placed or validated, for the limit per hour.
        failures: tries in a row that failed, apart from `failed_checks`.
        failed_checks: tries in a row in which an ingress host did not answer.
        retry_at: the end of the back-off, which users can cut short.
        retry_after: the time that the authority asked to wait for, which they cannot.
    """

    table = "certificate-order"

    name: str
    directory: str
    settings: str = ""
    url: str = ""
    sealed_key: bytes = b""
    challenges: Mapping[str, str] = field(default_factory=dict)
    dns_value: str = ""
    placed: tuple[datetime, ...] = ()
    failures: int = 0
    failed_checks: int = 0
    retry_at: datetime = EPOCH
    retry_after: datetime = EPOCH
    error: str = ""


class CertificateRenewal(KeyedObject, frozen=True, kw_only=True, gc=False):
    """When the authority wants a certificate renewed.

    Attributes:
        chain_digest: of the certificate that this is about; its successor has the same id.
        not_before: the earliest `renew_at`, whatever the authority asks for.
    """

    table = "certificate-renewal"

    chain_digest: str
    renew_at: datetime
    not_before: datetime = EPOCH


class AcmeAccount(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The cluster's account with one authority. `url` is empty until it is registered.

    `retry_after`: the authority has asked not to be called until then, for any name.
    """

    table = "acme-account"

    directory: str
    sealed_key: bytes
    url: str = ""
    email: str = ""
    retry_after: datetime = EPOCH


class IngressCA(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The cluster's own CA for the ingress; there is at most one."""

    table = "ingress-ca"

    certificate: str
    sealed_key: bytes


class KeyPair(Struct, frozen=True, kw_only=True):
    """A certificate with its intermediates, and its private key, both in PEM."""

    chain: str
    key: str


class CertificateDelivery(Struct, frozen=True, kw_only=True):
    """What every ingress host needs: certificates, and HTTP-01 responses by token."""

    certificates: tuple[KeyPair, ...] = ()
    challenges: Mapping[str, str] = field(default_factory=dict)


class CertificateState(StrEnum):
    """How things stand for a name; docs/certificates.md explains each value."""

    READY = "ready"
    PENDING = "pending"
    FAILING = "failing"
    EXPIRED = "expired"
    UNUSED = "unused"


class CertificateStatus(Struct, frozen=True, kw_only=True, rename=docker_name):
    """A name and the certificate that is served for it now, if there is one.

    `message` is the last error, or else what users should know about the certificate.
    """

    name: str
    state: CertificateState
    source: Source | None = None
    issuer: str = ""
    not_after: datetime | None = None
    message: str = ""
    retry_at: datetime | None = None


class OwnCertificate(Struct, frozen=True, kw_only=True, rename=docker_name):
    """A user's certificate, its intermediates and its key as PEM blocks in any order."""

    pem: str = ""


class AddedCertificate(Struct, frozen=True, kw_only=True, rename=docker_name):
    """The answer to an `OwnCertificate`."""

    names: tuple[str, ...]
    not_after: datetime
    warnings: tuple[str, ...] = ()


class IngressRoot(Struct, frozen=True, kw_only=True, rename=docker_name):
    """The root certificate of `IngressCA` in PEM."""

    certificate: str
