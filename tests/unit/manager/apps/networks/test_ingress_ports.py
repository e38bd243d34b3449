"""Published ports 80 and 443: the ingress takes them over for a domain, or rejects them."""

import asyncio
from typing import Any

import pytest

from manager.apps.compose.conversion import convert
from manager.apps.files.drift import drift_of
from manager.apps.files.edits import converted
from manager.apps.services.service_specs import with_network_names
from manager.ingress.traefik_service import proxy_spec
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.defaults import endpoint_of, host_ports
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.domain_label import DOMAIN_LABEL, TLS_PORT_LABEL
from shoal.model.shoal_labels import DOMAIN_FROM_FLAG, flag_domains
from shoal.model.spec.service import PortConfig
from tests.builders import make_spec
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated


def port(published: int, target: int, **more: str) -> dict[str, Any]:
    return {"published": str(published), "target": target, **more}


def web(*ports: dict[str, Any], domain: str = "", image: str = "web") -> dict[str, Any]:
    return {
        "image": image,
        "ports": list(ports),
        **({"x-shoal-domain": domain} if domain else {}),
    }


BOTH = (port(80, 8000), port(443, 8443))


@pytest.mark.parametrize(
    ("ports", "domain", "route", "tls", "notice"),
    [
        ([port(80, 8000)], "a.test", "a.test:8000", None, "to the container's port 8000"),
        ([port(80, 80, mode="host")], "a.test", "a.test:80", None, "port 80"),
        ([port(80, 80, host_ip="127.0.0.1")], "a.test/x", "a.test/x:80", None, "port 80"),
        (BOTH, "a.test", "a.test:8000", None, "give the domain as a.test:8443"),
        (BOTH, "a.test:8443", "a.test:8443", "8443", "port 8443, over TLS"),
        (BOTH, "a.test:9000", "a.test:9000", None, "give the domain as a.test:8443"),
        ([port(443, 443)], "a.test", "a.test:443", "443", "over TLS"),
        ([port(443, 80)], "a.test", "a.test:80", None, "port 80"),
        ([port(443, 443, protocol="udp")], "a.test", "a.test", None, "to the service"),
    ],
)
def test_domain_replaces_the_published_port(
    ports: list[dict[str, Any]], domain: str, route: str, tls: str | None, notice: str
) -> None:
    app = convert("shop", project(web=web(*ports, port(2222, 22), domain=domain)), {}, {})
    spec = app.services["web"].spec
    assert (spec.labels[DOMAIN_LABEL], spec.labels.get(TLS_PORT_LABEL)) == (route, tls)
    assert [port.published_port for port in endpoint_of(spec).ports] == [2222]
    assert host_ports(spec) == ()
    [text] = app.notices
    assert text.startswith("services.web.ports: the ingress takes over")
    assert text.endswith(notice)


@pytest.mark.parametrize("domain", ["a.test", "a.test/x,b.test:9000", "a.test:8000"])
def test_domain_flag_is_stored_without_port_from_compose_file(domain: str) -> None:
    flag = {"deploy": {"labels": {DOMAIN_FROM_FLAG: "true"}}}
    app = convert("shop", project(web=web(*BOTH, domain=domain) | flag), {}, {})
    assert flag_domains(app.services["web"].spec.labels) == domain


async def switch_on(shop: AppCluster) -> None:
    await shop.manager.operations.services.create(proxy_spec(IngressSpec()))
    await asyncio.sleep(5)


@simulated
async def test_publishing_ingress_port_is_rejected_with_advice(shop: AppCluster) -> None:
    await switch_on(shop)
    with pytest.raises(InvalidArgument) as refused:
        await shop.plan(project(proxy=web(*BOTH, port(443, 8443, protocol="udp"))))
    assert str(refused.value) == (
        "service proxy: the ingress uses ports 80 and 443 for the cluster's domains. Add"
        " `x-shoal-domain: app.example.com` with your domain to the service, or deploy with"
        " `--domain proxy=app.example.com`: the ingress then forwards that domain's requests to"
        ' it. Or write `ports: ["8080:8000", "8443:8443", "8443:8443/udp"]`. Or run'
        " `shoal ingress off` as an admin: no other service has a domain"
    )
    assert (await shop.deploy(project(proxy=web(*BOTH, domain="a.test")))).succeeded


@simulated
async def test_first_domain_is_rejected_while_a_service_publishes_port_80(
    shop: AppCluster,
) -> None:
    site = web(domain="a.test:80")
    with pytest.raises(
        InvalidArgument, match=r"^service nginx: .* `--domain nginx=app\.example"
    ):
        await shop.plan(project(web=site, nginx=web(port(80, 80))))
    await shop.deploy(project(nginx=web(port(80, 80))), app="blog")
    published = PortConfig(target_port=8443, published_port=443, publish_mode="host")
    await shop.manager.operations.services.create(make_spec(name="old", ports=[published]))
    await asyncio.sleep(5)
    revision = shop.memory.revision
    with pytest.raises(InvalidArgument) as refused:
        await shop.deploy(project(web=site))
    assert shop.memory.revision == revision
    with pytest.raises(FailedPrecondition) as refused_switch:
        await shop.manager.operations.ingress.turn_on(IngressSpec())
    for text in (str(refused.value), str(refused_switch.value)):
        assert "service nginx of app blog publishes port 80: in the project of blog" in text
        assert "`docker service update --publish-rm 8443 old`" in text


@simulated
async def test_second_app_on_port_80_is_advised_to_use_domains(shop: AppCluster) -> None:
    await shop.deploy(project(nginx=web(port(80, 80))), app="blog")
    with pytest.raises(InvalidArgument, match=r"blog_nginx already .*8080:8000.* a domain"):
        await shop.plan(project(web=web(*BOTH)))


@simulated
async def test_running_app_gets_a_domain_and_keeps_it_in_a_rollback(shop: AppCluster) -> None:
    await shop.deploy(project(web=web(port(80, 80), image="old")))
    with_domain = project(web=web(port(80, 8000), domain="a.test", image="new"))
    deployer = Caller(kind=CallerKind.PERSON, name="ci", role="deployer")
    with acting_as(deployer), pytest.raises(InvalidArgument, match="Only an admin can turn"):
        await shop.plan(with_domain)
    assert (await shop.deploy(with_domain)).succeeded
    await switch_on(shop)
    assert (await shop.rollback()).succeeded
    assert "service web keeps its domain a.test:80 in place of port 80" in shop.notices
    spec = shop.service("web").spec
    assert (spec.labels[DOMAIN_LABEL], endpoint_of(spec).ports) == ("a.test:80", ())
    assert shop.images()["web"].startswith("old")


@simulated
async def test_editor_sees_no_drift_in_ports_that_the_flag_took_over(shop: AppCluster) -> None:
    flag = {"deploy": {"labels": {DOMAIN_FROM_FLAG: "true"}}}
    await shop.deploy(project(web=web(*BOTH, domain="a.test:8443") | flag))
    names = {str(network.id): network.name for network in shop.memory.networks()}
    stored = with_network_names(shop.service("web").spec, names)
    files = converted(project(web=web(*BOTH)), {}, [stored])
    assert endpoint_of(files.app.services["web"].spec).ports == ()
    assert drift_of(shop.memory, files) == {}
