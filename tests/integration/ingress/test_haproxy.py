"""The guide's configurations in a real HAProxy, in front of a real Traefik."""

import asyncio
from contextlib import contextmanager, suppress
from pathlib import Path

import aiohttp
import pytest
from msgspec.structs import replace

from agent.ingress.health_url import NodeHealth
from shoal.model.ingress.front_proxies import with_proxy_flags
from tests.integration.ingress.test_behind_proxy import (
    PROXIES,
    PROXY,
    STRANGER,
    behind,
    load,
    send,
)
from tests.integration.ingress.test_traefik import backend, started
from tests.polling import until
from tests.servers.haproxy import FORGED, haproxy
from tests.unit.manager.ingress.apps import Apps, labelled

VISITOR = "127.0.9.7"
SETTINGS = {"tcp": replace(PROXIES, trusted=(), proxy_protocol=(PROXY,)), "http": PROXIES}


async def await_status(port: int, wanted: int | None) -> None:
    """Wait for a response to a visitor; None stands for a closed connection."""

    async def status() -> int | None:
        with suppress(aiohttp.ClientError):
            return (await send(port, "https://a.test", VISITOR)).status
        return None

    await until(status, lambda status: status == wanted, 90, pause=0.05)


async def claim_by_proxy_protocol(port: int, source: str) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(source, 0))
    claim = f"PROXY TCP4 {VISITOR} 127.0.0.1 1 80\r\n"
    writer.write(f"{claim}GET / HTTP/1.0\r\nHost: plain.test\r\n\r\n".encode())
    try:
        return (await reader.readline()).split()[1]
    finally:
        writer.close()


@pytest.mark.parametrize("mode", SETTINGS)
async def test_visitor_keeps_its_address_and_cannot_forge_one(
    tmp_path: Path, mode: str
) -> None:
    proxies = SETTINGS[mode]
    only = {"routers.web.middlewares": "m", "middlewares.m.ipallowlist.sourcerange": VISITOR}
    with contextmanager(started)(tmp_path, *with_proxy_flags((), proxies)) as traefik:
        servers = {
            f"192.0.2.{node}:{port}": f"127.0.0.1:{traefik.ports[scheme]}"
            for node in (101, 102)
            for scheme, port in (("http", 80), ("https", 443))
        }
        async with backend("a") as a:
            plain = labelled(
                "x_b", f"plain.test:{a}", only | {"routers.web.entrypoints": "web"}
            )
            apps = behind(Apps(labelled("x_a", f"a.test:{a}", only), plain), proxies)
            await load(traefik, apps)
            with haproxy(tmp_path, mode, servers, PROXY) as ports:
                await await_status(ports["https"], 200)
                seen = await (
                    await send(ports["https"], "https://a.test", VISITOR, FORGED)
                ).json()
                assert seen["X-Forwarded-For"].split(", ")[0] == seen["X-Real-IP"] == VISITOR
                assert seen["X-Forwarded-Proto"] == "https"
                assert "203.0.113.66" not in str(seen)
                assert (
                    await send(ports["http"], "http://a.test", VISITOR, FORGED)
                ).status == 301
                claims = dict.fromkeys(("X-Forwarded-For", "X-Real-Ip"), VISITOR)
                for way in (ports, traefik.ports):
                    response = await send(way["https"], "https://a.test", STRANGER, claims)
                    assert response.status == 403
                    assert await claim_by_proxy_protocol(way["http"], STRANGER) in (
                        b"400",
                        b"403",
                    )
                assert "DOWN" not in (tmp_path / "haproxy.log").read_text()
                await load(traefik, apps, health=NodeHealth(is_leaving=True))
                await await_status(ports["https"], 503 if mode == "http" else None)
