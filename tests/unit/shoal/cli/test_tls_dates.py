"""A TLS connection that fails for a certificate's dates says whose, and what to do."""

import asyncio
import ssl
from datetime import timedelta
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from shoal.cli.client.endpoint import TlsEndpoint
from shoal.cli.client.tls import tls_dialer
from shoal.common.clock import SystemClock
from shoal.model.errors import Unavailable

VALID, EXPIRED, EARLY = (-9, 9), (-9, -1), (1, 9)


def certificate(directory: Path, name: str, days: tuple[int, int], key, signer) -> None:
    def subject(text: str) -> x509.Name:
        return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text)])

    begins, ends = (SystemClock().now() + timedelta(days=day) for day in days)
    builder = x509.CertificateBuilder(
        subject("ca"),
        subject("ca" if name == "ca" else "ann"),
        key.public_key(),
        1,
        begins,
        ends,
    ).add_extension(x509.BasicConstraints(ca=name == "ca", path_length=None), critical=True)
    address = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    signed = builder.add_extension(address, critical=False).sign(signer, hashes.SHA256())
    (directory / f"{name}.pem").write_bytes(signed.public_bytes(serialization.Encoding.PEM))


async def failure(directory: Path, client=VALID, server=VALID, ca=VALID) -> str:
    signer, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    certificate(directory, "ca", ca, signer, signer)
    certificate(directory, "cert", client, key, signer)
    certificate(directory, "server", server, key, signer)
    form = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    (directory / "key.pem").write_bytes(key.private_bytes(serialization.Encoding.PEM, *form))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem", directory / "key.pem")
    context.load_verify_locations(directory / "ca.pem")
    context.verify_mode = ssl.CERT_REQUIRED
    serving = asyncio.start_server(lambda _, out: out.close(), "127.0.0.1", 0, ssl=context)
    async with await serving as listener:
        port = listener.sockets[0].getsockname()[1]
        with pytest.raises(Unavailable) as raised:
            await tls_dialer(
                TlsEndpoint(
                    url="tcp://m1",
                    host="127.0.0.1",
                    port=port,
                    certificates=directory,
                    skip_verify=False,
                )
            )
    return str(raised.value)


@pytest.mark.parametrize(
    ("dates", "cause", "advice"),
    [
        ({"client": EXPIRED}, "your client certificate expired on", "shoal access update ann"),
        ({"client": EARLY}, "your client certificate is not valid before", "clock"),
        ({"server": EXPIRED}, "the server's certificate or its CA has expired", "shoal doctor"),
        ({"server": EARLY}, "the server's certificate or its CA is not valid yet", "clock"),
        ({"ca": EXPIRED}, "the server's certificate or its CA has expired", "shoal doctor"),
    ],
)
async def test_error_names_the_certificate_and_the_remedy(tmp_path, dates, cause, advice):
    text = await failure(tmp_path, **dates)
    assert cause in text
    assert advice in text


async def test_other_failure_blames_no_certificate(tmp_path):
    assert "expired" not in await failure(tmp_path)
