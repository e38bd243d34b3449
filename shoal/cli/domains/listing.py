"""Prints domains with their DNS check and certificate."""

from collections.abc import Iterator, Sequence

from shoal.cli.tables import print_table
from shoal.common.error_text import printable
from shoal.model.api.apps.domains import DomainStatus
from shoal.model.ingress.certificates import CertificateState, CertificateStatus, Source


def print_domains(domains: Sequence[DomainStatus]) -> None:
    """Print a table, and below it what needs attention."""
    print_table(
        ("DOMAIN", "SERVICE", "SOURCE", "DNS", "CERTIFICATE"),
        (
            (
                row.name,
                _target_text(row),
                row.source,
                row.dns.state,
                _certificate_text(row.certificate),
            )
            for row in domains
        ),
    )
    if lines := list(dict.fromkeys(line for row in domains for line in advice(row))):
        print("", *map(printable, lines), sep="\n")


def advice(row: DomainStatus) -> Iterator[str]:
    """Yield what keeps visitors from reaching the domain without a warning."""
    if row.problem:
        yield f"{row.name}: {row.problem}"
    if row.dns.message:
        yield row.dns.message
    if row.certificate is not None and row.certificate.message:
        yield f"Certificate for {row.certificate.name}: {row.certificate.message}"


def _target_text(row: DomainStatus) -> str:
    if row.redirects_to:
        return f"redirects to {row.redirects_to}"
    return f"{row.service}:{row.port}" if row.port else row.service


def _certificate_text(certificate: CertificateStatus | None) -> str:
    if certificate is None:
        return "none"
    if certificate.state is not CertificateState.READY:
        return certificate.state
    if certificate.source is Source.CLUSTER:
        return "untrusted"
    return f"valid until {certificate.not_after:%Y-%m-%d}"
