"""External servers are verified with the machine's current CAs, not those at import time."""

import ssl
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from yarl import URL

from manager.ca.authority import EtcdAuthority, Subject
from shoal.common.outbound.http_client import http_session, is_same_server, public_tls_context
from shoal.common.pki.certificates import Role, new_csr_pem, new_key_pem
from tests.unit.shoal.common.trusted import FixedClock


async def answer(request: web.Request) -> web.Response:
    return web.Response(text=request.path)


async def test_system_cas_are_loaded_for_each_session(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now, key = FixedClock().now(), new_key_pem()
    authority = EtcdAuthority.create(now)
    subject = Subject(
        node_id="here", role=Role.MANAGER, cluster_id="c", addresses=("127.0.0.1",)
    )
    pair, trusted = tmp_path / "server.pem", tmp_path / "authorities.pem"
    pair.write_bytes(key + authority.sign(new_csr_pem(key), subject, now))
    trusted.write_bytes(authority.roots_pem)
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(pair)
    application = web.Application()
    application.router.add_get("/file", answer)
    runner = web.AppRunner(application)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0, ssl_context=serving)
    await site.start()
    url = f"https://127.0.0.1:{runner.addresses[0][1]}/file"
    try:
        async with http_session(aiohttp.ClientTimeout(total=10)) as session:
            with pytest.raises(aiohttp.ClientConnectorCertificateError):
                await session.get(url)
        monkeypatch.setenv("SSL_CERT_FILE", str(trusted))
        async with (
            http_session(aiohttp.ClientTimeout(total=10)) as session,
            session.get(url) as found,
        ):
            assert await found.text() == "/file"
    finally:
        await runner.cleanup()


def test_strict_x509_checks_are_off_for_private_cas(monkeypatch: pytest.MonkeyPatch) -> None:
    make = ssl.create_default_context  # noqa: TID251 - what is looked at

    def of_python_3_13(**options: Any) -> ssl.SSLContext:
        made = make(**options)
        made.verify_flags |= ssl.VERIFY_X509_STRICT
        return made

    monkeypatch.setattr(ssl, "create_default_context", of_python_3_13)
    trust = public_tls_context()
    assert not trust.verify_flags & ssl.VERIFY_X509_STRICT
    assert (trust.verify_mode, trust.check_hostname) == (ssl.CERT_REQUIRED, True)


def test_same_server_check_ignores_explicit_default_port() -> None:
    own = URL("https://r.example")
    assert is_same_server(URL("https://R.example:443/v2/x", encoded=True), own)
    for other in ("http://r.example:443", "https://r.example:444", "https://s.example"):
        assert not is_same_server(URL(other), own)
