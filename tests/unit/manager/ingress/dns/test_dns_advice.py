"""Nobody is told to create a record that Shoal manages."""

import pytest
from msgspec.structs import replace

from manager.apps.api_views.domains import checked
from manager.ingress.status import ingress_status
from shoal.common.deploy_checks.dns_advice import advice_for_domains, advice_for_new_domain
from shoal.model.api.apps.domains import DnsCheck, DnsState, DomainSource, DomainStatus
from shoal.model.ingress.api import IngressStatus, ProxyStatus
from tests.unit.manager.ingress.dns.dns_cluster import ZONE, dns_cluster, ip

pytestmark = pytest.mark.looptime


async def test_deploy_advises_records_only_for_other_domains() -> None:
    async with dns_cluster() as cluster:
        status = ingress_status(cluster.memory)
    managed = f"Shoal manages the DNS records of {ZONE}, shop.{ZONE}: see `shoal dns ls`."
    assert list(advice_for_domains(status, {ZONE, f"shop.{ZONE}"})) == [managed]
    both = list(advice_for_domains(status, {ZONE, f"shop.{ZONE}", "example.org"}))
    assert both[0] == f"{managed} For example.org:"
    assert both[1].startswith("Create DNS A records")
    assert list(advice_for_domains(status, {"example.org"})) == both[1:]


async def test_domain_list_explains_a_managed_name_that_resolves_otherwise() -> None:
    resolved = {ZONE: {ip(1)}, f"new.{ZONE}": set(), f"mail.{ZONE}": {ip(25)}, "a.org": set()}
    unchecked = DnsCheck(state=DnsState.MISSING)
    rows = [
        DomainStatus(name=n, url="", source=DomainSource.FILE, dns=unchecked) for n in resolved
    ]

    async def resolve(name: str) -> set[str]:
        return resolved[name]

    async with dns_cluster() as cluster:
        found = await checked(cluster.memory, rows, resolve, cluster.manager.clock.now())
    apex, new, mail, other = (row.dns for row in found.domains)
    assert [apex.state, new.state, mail.state] == ["ok", "missing", "elsewhere"]
    assert f"Shoal has published *.{ZONE} with {ip(1)}" in new.message
    assert f"shoal dns add mail.{ZONE} --take-over" in mail.message
    assert "DNS A records" not in new.message + mail.message
    assert "Create DNS A records" in other.message


async def test_advice_for_a_new_domain_fits_how_visitors_arrive() -> None:
    async with dns_cluster() as cluster:
        status = ingress_status(cluster.memory)
    managed = f"Shoal manages the DNS records of *.{ZONE}, {ZONE}. For any other domain: Create"
    assert advice_for_new_domain(status).startswith(managed)
    floating = replace(status, dns_names=(), floating_ip="203.0.113.50")
    assert advice_for_new_domain(floating).startswith("Create DNS A records for the floating")
    proxied = replace(floating, proxies=ProxyStatus(proxy_protocol=("10.0.0.5/32",)))
    assert "load balancer" in advice_for_new_domain(proxied)
    assert advice_for_new_domain(IngressStatus(on=False)) == ""
    assert "load balancer" in advice_for_new_domain(replace(proxied, on=False, hosts=()))
