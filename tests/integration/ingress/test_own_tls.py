"""The ingress connects to a backend port that serves TLS with its own certificate."""

import ssl
from contextlib import contextmanager
from pathlib import Path

from aiohttp import web
from msgspec.structs import replace

from agent.ingress.default_certificate import self_signed
from shoal.model.ingress.domain_label import TLS_PORT_LABEL
from tests.integration.ingress.test_traefik import backend, started
from tests.integration.ingress.tls_backend import tls_backend
from tests.unit.manager.ingress.apps import labelled
from tests.unit.manager.ingress.canaries import CanaryApps


async def test_only_tls_port_gets_tls_with_domain_as_sni(
    tmp_path: Path,
) -> None:
    pair, file, names = self_signed(), tmp_path / "own.pem", list[str | None]()
    file.write_text(pair.chain + pair.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)
    context.sni_callback = lambda _socket, name, _context: names.append(name)

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        return web.json_response({"name": request.scheme})

    async with tls_backend(answer, context) as port, backend("plain") as plain:
        spec = labelled("x_a", f"a.test:{port},b.test:{plain}")
        spec = replace(spec, labels={**spec.labels, TLS_PORT_LABEL: str(port)})
        with contextmanager(started)(tmp_path) as traefik:
            apps = CanaryApps()
            service = apps.add(spec)
            await traefik.load(apps)
            assert (await traefik.seen("https://a.test"))["name"] == "https"
            assert (await traefik.seen("https://b.test"))["name"] == "plain"
            apps.add_canary(service, ("127.0.0.1",), share=100)
            await traefik.load(apps)
            assert (await traefik.seen("https://a.test"))["name"] == "https"
    assert set(names) == {"a.test"}
