"""The DNS check and the advice of a deploy when proxies stand in front of the ingress."""

import pytest

from manager.apps.api_views import domains
from shoal.common.deploy_checks.dns_advice import dns_advice
from shoal.model.ingress.api import IngressHost, IngressStatus, ProxyStatus
from shoal.model.ingress.front_proxies import FrontProxies
from shoal.model.ingress.settings import SETTINGS
from shoal.model.states import NodeState
from tests.builders import START, make_node
from tests.unit.manager.ingress.apps import Apps, labelled

UP, DOWN, PROXY, UNKNOWN = "192.0.2.1", "192.0.2.2", "192.0.2.50", "2001:db8::1"


@pytest.mark.parametrize(
    ("found", "state", "advice"),
    [
        ({PROXY}, "ok", ""),
        ({UP}, "ok", ""),
        ({UNKNOWN}, "elsewhere", "right if it is your proxy's"),
        ({PROXY, UNKNOWN}, "elsewhere", "right if it is your proxy's"),
        ({UP, UNKNOWN}, "partly", "remove those AAAA records"),
        ({PROXY, DOWN}, "partly", f"also points to {DOWN}, where no node is up"),
        ({DOWN}, "elsewhere", "where no node is up"),
        (set(), "missing", "Point it to your load balancer, CDN or tunnel"),
    ],
)
async def test_domain_may_point_to_a_proxy(found: set[str], state: str, advice: str) -> None:
    async def resolve(_: str) -> set[str]:
        return found

    view = Apps(labelled("x_a", "a.test:80")).view
    view.put(make_node("n1", addr=UP))
    view.put(make_node("n2", addr=DOWN, state=NodeState.DOWN))
    view.put(FrontProxies(id=FrontProxies.id_for(SETTINGS), proxy_protocol=("192.0.2.0/24",)))
    (row,) = (
        await domains.checked(view, domains.domains_of_app(view, "x"), resolve, START)
    ).domains
    assert row.dns.state == state
    assert advice in row.dns.message
    assert bool(advice) == bool(row.dns.message)
    assert "records for one or more" not in row.dns.message


def test_deploy_does_not_advise_records_that_bypass_the_proxy() -> None:
    host = IngressHost(name="n1", address=UP, state="running", public_addresses=(UP,))
    proxies = ProxyStatus(trusted_proxies=("192.0.2.50/32",))
    (sentence,) = dns_advice(
        IngressStatus(on=True, hosts=(host,), has_mesh=True, proxies=proxies)
    )
    assert "load balancer, CDN or tunnel" in sentence
