"""The agent's request totals, from the metrics of a real Traefik."""

import asyncio
from collections.abc import AsyncIterator, Iterator

import aiohttp
import pytest
from aiohttp import web

from agent.metrics.backend_requests import BackendRequests, parse_series
from shoal.model.ingress.delivery import Routing
from shoal.model.traffic import bucket_of, side_backend
from tests.integration.ingress.test_traefik import Traefik, started
from tests.polling import until

SLOW_SECONDS = 0.35


@pytest.fixture(scope="module")
def traefik(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Traefik]:
    yield from started(tmp_path_factory.mktemp("traefik"))


@pytest.fixture
async def port() -> AsyncIterator[int]:
    """A server whose path is the status to respond with, `slow`, or `socket`."""

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        if request.path == "/socket":
            await (socket := web.WebSocketResponse()).prepare(request)
            await socket.close()
            return socket
        if request.path == "/slow":
            await asyncio.sleep(SLOW_SECONDS)
            return web.Response()
        return web.Response(status=int(request.path[1:]))

    runner = web.ServerRunner(web.Server(answer))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    yield runner.addresses[0][1]
    await runner.cleanup()


def routes(service: str, canary: str, port: int) -> Routing:
    """`old.test` and `new.test` lead to the sides; `denied.test` asks for a password."""
    names = {side: side_backend(side, canary, f"web:.{service}") for side in ("old", "new")}
    routers = {
        f"http-{host}.{service}": {
            "entryPoints": ["http"],
            "rule": f"Host(`{host}.test`)",
            "service": names.get(host, names["old"]),
            **({"middlewares": ["login"]} if host == "denied" else {}),
        }
        for host in ("old", "new", "denied")
    }
    balancer = {"loadBalancer": {"servers": [{"url": f"http://127.0.0.1:{port}"}]}}
    return Routing(
        http={
            "routers": routers,
            "services": dict.fromkeys(names.values(), balancer),
            "middlewares": {"login": {"basicAuth": {"users": ["ann:x"]}}},
        }
    )


async def send(traefik: Traefik, *requests: str) -> None:
    """Send requests such as `GET new /500`."""
    async with aiohttp.ClientSession(f"http://127.0.0.1:{traefik.ports['http']}") as session:
        for method, host, path in map(str.split, requests):
            headers = {"Host": f"{host}.test"}
            if path == "/socket":
                async with session.ws_connect(path, headers=headers) as socket:
                    await socket.receive()
            else:
                async with session.request(method, path, headers=headers) as response:
                    await response.read()


async def count(
    traefik: Traefik, totals: BackendRequests, service: str, expected: int, **how: bool
) -> None:
    """Read until the service has `expected` requests; Traefik counts after it has responded."""
    how = {"has_backends": True, **how}
    readings = []

    async def read() -> list[int]:
        async with session.get("/metrics") as response:
            totals.add({"traefik": parse_series(await response.text(), **how)}, 0)
        readings.append(totals.requests(service))
        return readings

    async with aiohttp.ClientSession(f"http://127.0.0.1:{traefik.ports['local']}") as session:
        # Two complete readings, because a reading is not atomic.
        await until(
            read, lambda counts: sum(n >= expected for n in counts) >= 2, 60, pause=0.05
        )
    assert totals.requests(service) == expected


async def test_sides_are_counted_by_method_status_and_duration(
    traefik: Traefik, port: int
) -> None:
    await traefik.load_routing(routes("shop_web", "c1", port))
    await send(traefik, "GET old /200", "HEAD old /404", "POST old /200", "GET denied /200")
    await send(traefik, "GET new /500", "PURGE new /503", "GET new /slow", "GET new /socket")
    await count(traefik, totals := BackendRequests(), "shop_web", 7)
    old, new = (sides := totals.sides("shop_web", "c1")).old, sides.new
    assert (old.reads.requests, old.reads.not_found, old.writes.requests) == (2, 1, 1)
    assert (old.total.failed, sum(old.total.durations)) == (0, 3)
    assert (new.reads.requests, new.reads.failed, new.writes.failed) == (3, 1, 1)
    assert sum(new.total.durations) == sum(new.reads.durations[bucket_of(SLOW_SECONDS) :]) == 1


async def test_totals_survive_reload_and_next_canary_starts_at_zero(
    traefik: Traefik, port: int
) -> None:
    totals = BackendRequests()
    await traefik.load_routing(routes("blog_web", "c1", port))
    await send(traefik, "GET new /500", "GET new /500")
    await count(traefik, totals, "blog_web", 2)
    await traefik.load_routing(routes("blog_web", "c2", port))
    await send(traefik, "GET new /200")
    await count(traefik, totals, "blog_web", 3)
    assert totals.sides("blog_web", "c1").new.reads.failed == 2
    second = totals.sides("blog_web", "c2").new.reads
    assert (second.requests, second.failed) == (1, 0)


async def test_router_counters_stand_in_for_traefik_with_old_flags(
    traefik: Traefik, port: int
) -> None:
    await traefik.load_routing(routes("wiki_web", "c1", port))
    await send(traefik, "GET old /200", "POST new /500")
    await count(traefik, BackendRequests(), "wiki_web", 2, has_backends=False)
