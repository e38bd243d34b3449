"""Choosing a proxy from the environment variables that Docker uses."""

import pytest
from yarl import URL

from shoal.common.outbound.proxies import Proxy, bypasses_proxy, proxy_for

HUB = URL("https://registry.example/v2/")


def test_proxy_is_chosen_by_url_scheme() -> None:
    both = {"HTTPS_PROXY": "http://p.example:3128", "http_proxy": "q.example"}
    assert proxy_for(HUB, both) == Proxy(url=URL("http://p.example:3128"))
    assert proxy_for(URL("http://a.example"), both) == Proxy(url=URL("http://q.example"))
    assert proxy_for(HUB, {"HTTP_PROXY": "http://p.example"}) is None
    assert proxy_for(HUB, {**both, "no_proxy": "a,.example"}) is None


def test_proxy_credentials_move_to_a_header() -> None:
    proxy = proxy_for(HUB, {"https_proxy": "http://me:p%40ss@p.example"})
    headers = {"Proxy-Authorization": "Basic bWU6cEBzcw=="}
    assert proxy == Proxy(url=URL("http://p.example"), headers=headers)


@pytest.mark.parametrize(
    ("host", "port", "spared", "direct"),
    [
        ("localhost", 80, "", True),
        ("127.0.0.9", 80, "", True),
        ("a.example", 80, "example", True),
        ("badexample", 80, "example", False),
        ("example", 80, ".example", False),
        ("a.example", 80, "*.example", True),
        ("a.example", 80, "a.example:443", False),
        ("a.example", 443, "a.example:443", True),
        ("10.1.2.3", 80, "b, 10.0.0.0/8", True),
        ("11.1.2.3", 80, "10.0.0.0/8 *", True),
        ("fd00::1", 80, "fd00::/8", True),
        ("fd00::1", 80, "fd00::1", True),
        ("11.1.2.3", 80, "not an address", False),
    ],
)
def test_no_proxy_matches_domains_ports_and_subnets(
    host: str, port: int, spared: str, direct: bool
) -> None:
    assert bypasses_proxy(host, port, spared) is direct
