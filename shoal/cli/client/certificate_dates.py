"""Explains a failed TLS connection by the dates of the certificates."""

import ssl
from pathlib import Path
from shlex import quote

lazy from cryptography import x509

from shoal.common.clock import SystemClock
from shoal.common.error_text import printable
from shoal.model.formats.wording import utc_text

_SERVER_DATES = {9: "is not valid yet", 10: "has expired"}
"""By OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED."""


def why_server_is_outdated(error: ssl.SSLCertVerificationError) -> str:
    """Return the advice if the server's chain was refused for its dates; else ""."""
    if (state := _SERVER_DATES.get(error.verify_code)) is None:
        return ""
    return (
        f"the server's certificate or its CA {state}. Check this computer's clock, which says"
        f" {utc_text(SystemClock().now())}. If that is right, run `shoal doctor` on the server"
    )


def why_client_is_outdated(file: Path) -> str:
    """Return the advice if the client certificate in a file is not valid now; else ""."""
    try:
        certificate = x509.load_pem_x509_certificate(file.read_bytes())
    except OSError, ValueError:  # the caller reports the connection's own error
        return ""
    now = SystemClock().now()
    if now < (begins := certificate.not_valid_before_utc):
        return (
            f"your client certificate is not valid before {utc_text(begins)}, and this"
            f" computer's clock says {utc_text(now)}. Check the clocks here and on the server"
        )
    if now < (ends := certificate.not_valid_after_utc):
        return ""
    names = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    user = quote(printable(str(names[0].value))) if names else "USER"
    return (
        f"your client certificate expired on {utc_text(ends)}. An admin renews it with `shoal"
        f" access update {user} --certificate`, or with the CA that issued it if that is not"
        " Shoal's. Then replace the files in that directory"
    )
