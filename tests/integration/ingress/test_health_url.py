"""The health URL for load balancers in a real Traefik."""

import asyncio
from collections.abc import Iterator

import pytest

from agent.ingress.health_url import NodeHealth
from shoal.model.ingress.delivery import HEALTH_PATH
from tests.integration.ingress.test_behind_proxy import behind, get, load
from tests.integration.ingress.test_traefik import Traefik, backend, routed, started
from tests.unit.manager.ingress.apps import Apps, labelled

HEALTHY = NodeHealth(cluster=("127.128.0.0/9", "fd00::/96"), own=("127.128.4.0/22",))


@pytest.fixture(scope="module")
def traefik(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Traefik]:
    yield from started(tmp_path_factory.mktemp("traefik"))


@pytest.mark.parametrize("has_proxy", [False, True])
async def test_health_url_needs_no_domain_and_takes_no_apps_path(
    traefik: Traefik, has_proxy: bool
) -> None:
    async with backend("a") as a, backend("any") as other:
        own = labelled("x_a", f"a.test:{a}")
        apps = behind(Apps(own)) if has_proxy else Apps(own)
        await load(traefik, apps, health=HEALTHY)
        assert await (await traefik.get(f"http://lb.test{HEALTH_PATH}")).text() == "OK"
        assert await traefik.status(f"http://a.test{HEALTH_PATH}") == 301
        assert (await traefik.seen(f"https://a.test{HEALTH_PATH}"))["name"] == "a"

        highest = {"routers.web.priority": "9" * 15}
        apps.add(labelled("y_any", http=routed("PathPrefix(`/`)", other) | highest))
        await load(traefik, apps, health=HEALTHY)
        for scheme in ("http", "https"):
            assert (await traefik.seen(f"{scheme}://b.test{HEALTH_PATH}"))["name"] == "any"
            for host in ("192.0.2.1", "192.0.2.1:80", "[2001:db8::a]", "[fd00::a]:443"):
                response = await traefik.get(f"{scheme}://{host}{HEALTH_PATH}")
                assert (response.status, await response.text()) == (200, "OK"), host
        reader, writer = await asyncio.open_connection("127.0.0.1", traefik.ports["http"])
        writer.write(f"OPTIONS {HEALTH_PATH} HTTP/1.0\r\n\r\n".encode())  # HAProxy's default
        assert (await reader.read()).endswith(b"\r\n\r\nOK")
        writer.close()
    log = (traefik.directory / "log").read_text()
    assert not [line for line in log.splitlines() if "health" in line.lower()]


async def test_health_url_fails_on_a_leaving_node_that_still_serves(traefik: Traefik) -> None:
    async with backend("a") as a:
        apps = Apps(labelled("x_a", f"a.test:{a}"))
        await load(traefik, apps, health=NodeHealth(True, HEALTHY.cluster, HEALTHY.own))
        for url in ("http://192.0.2.1", "https://192.0.2.1", "http://lb.test"):
            assert await traefik.status(url + HEALTH_PATH) == 503
        assert await traefik.status("https://a.test") == 200


async def test_health_url_fails_through_a_node_that_only_forwards(traefik: Traefik) -> None:
    await load(traefik, Apps(), health=HEALTHY)
    for source, status in {"127.128.8.1": 503, "127.128.4.1": 200, "127.0.9.1": 200}.items():
        for url in ("http://192.0.2.1", "https://192.0.2.1", "http://lb.test"):
            assert (await get(traefik, url + HEALTH_PATH, source)).status == status
