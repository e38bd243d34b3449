"""Check ports and certificates of the API on TCP, if the host's settings enable it."""

import socket
from collections.abc import Iterable
from datetime import datetime, timedelta
from pathlib import Path

from cryptography import x509

from shoal.cli.doctor import ports
from shoal.cli.doctor.finding import CheckedHost, Finding, ok, problem, warning
from shoal.cli.doctor.storage import judge_secret
from shoal.common.clock import SystemClock
from shoal.common.host.ports import Port, is_free, port_owner
from shoal.common.host.tcp_hosts import parse_host
from shoal.common.host.tls_files import read_tls_files
from shoal.model.errors import InvalidArgument

SOON = timedelta(days=30)
_RENEW = "replace the file with a renewed certificate; that takes effect without a restart"


def listening(host: CheckedHost) -> Iterable[Finding]:
    """Check whether the ports of the setting `hosts` are free or used by this host."""
    ours = ports.own_pids(host.config)
    for number in sorted({parse_host(url).port for url in host.config.hosts}):
        taken = None if is_free(number, socket.SOCK_STREAM) else port_owner(number)
        yield ports.judge(Port("hosts", "the API on TCP"), number, taken=taken, ours=ours)


def certificates(host: CheckedHost) -> Iterable[Finding]:
    """Check whether clients can connect with the configured certificates."""
    if not host.config.hosts:
        return
    try:
        files = read_tls_files(host.config)
        files.context()
    except InvalidArgument as error:
        yield problem(
            f"clients cannot use the API on TCP: {error}", "see docs/guides/users-and-roles.md"
        )
        return
    key = Path(host.config.tlskey)
    yield judge_secret(str(key), key.stat().st_mode)
    now = SystemClock().now()
    for name, ends in files.expiry_dates():
        yield judge_end(name, ends, now)
    if not _has_names(files.chain[0]):
        yield warning(
            f"{files.names[1]} has no subject alternative name: `docker` rejects it",
            "create one with a subjectAltName: see docs/guides/users-and-roles.md",
        )


def judge_end(name: str, ends: datetime, now: datetime) -> Finding:
    """Judge whether a certificate is still valid, and warn if it expires soon."""
    if ends <= now:
        return problem(f"{name} expired at {ends.isoformat()}: no client can connect", _RENEW)
    says = f"{name} is valid until {ends.isoformat()}"
    return warning(says, _RENEW) if ends - now < SOON else ok(says)


def _has_names(certificate: x509.Certificate) -> bool:
    try:
        certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return False
    return True
