"""A real Traefik, and connections from the subnet of another node, played on loopback."""

from collections.abc import AsyncIterator, Iterator

import pytest

from tests.integration.ingress.test_behind_proxy import get, load
from tests.integration.ingress.test_traefik import Traefik, backend, started
from tests.unit.manager.ingress.apps import Apps, labelled

FORWARDERS = ("127.128.4.0/22", "fd00::7f80:400/118")
OTHER_NODE, THIS_NODE, OFFICE = "127.128.4.1", "127.128.0.1", "127.200.0.7"


@pytest.fixture(scope="module")
def traefik(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Traefik]:
    yield from started(tmp_path_factory.mktemp("traefik"))


@pytest.fixture
async def port() -> AsyncIterator[int]:
    async with backend("a") as port:
        yield port


async def statuses(traefik: Traefik, port: int, labels: dict[str, str]) -> list[int]:
    apps = Apps(labelled("x_a", f"a.test:{port}", labels))
    await load(traefik, apps, forwarders=FORWARDERS)
    sources = (OTHER_NODE, THIS_NODE, OFFICE)
    return [(await get(traefik, "https://a.test", source)).status for source in sources]


@pytest.mark.parametrize(
    ("kind", "allowed", "expected"),
    [
        ("ipallowlist", "127.0.0.0/8,fc00::/7", [403, 200, 200]),
        ("ipwhitelist", "127.0.0.0/8", [403, 200, 200]),
        ("ipallowlist", OTHER_NODE, [403, 403, 403]),
        ("ipallowlist", "0.0.0.0/0", [200, 200, 200]),
    ],
)
async def test_allow_list_refuses_forwarded_visitor(
    traefik: Traefik, port: int, kind: str, allowed: str, expected: list[int]
) -> None:
    labels = {"routers.web.middlewares": "m", f"middlewares.m.{kind}.sourcerange": allowed}
    assert await statuses(traefik, port, labels) == expected


@pytest.mark.parametrize(("sign", "expected"), [("", [404, 200, 200]), ("!", [200, 404, 404])])
async def test_rule_treats_forwarded_visitor_as_outsider(
    traefik: Traefik, port: int, sign: str, expected: list[int]
) -> None:
    labels = {
        "routers.web.rule": f"Host(`a.test`) && {sign}ClientIP(`127.0.0.0/8`)",
        "routers.web.tls": "true",
        "services.web.loadbalancer.server.port": str(port),
    }
    assert await statuses(traefik, port, labels) == expected
