"""A site that is down is repaired or becomes a problem, also if no known cause explains it."""

from collections.abc import Iterator
from functools import partial

import pytest

from tests.e2e.cluster import build_images, container_of, pid_of
from tests.e2e.mesh_cluster import MeshCluster
from tests.e2e.test_ingress import EDGE, Site
from tests.e2e.test_lost_hosts import running
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

_SERVER = "mkdir -p /tmp; echo hello >/tmp/index.html; exec httpd -f -vv -p 80 -h /tmp 2>&1"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site[MeshCluster]]:
    """Traefik runs on the worker, and the site's only task on the manager."""
    with running(1, 1) as hosts:
        found = Site(hosts, tmp_path_factory.mktemp("ingress") / "ca.pem")
        build_images()
        hosts.load("busybox-latest")
        hosts.docker("m1", "node", "update", "--label-add", "edge=true", EDGE)
        hosts.docker(
            *("m1", "service", "create", "-d", "--no-resolve-image", "--name=site"),
            *("--constraint=node.role==manager", "--label=shoal.ingress.host=site.test:80"),
            *("busybox:latest", "sh", "-c", _SERVER),
        )
        found.ingress("on", "--node-label", "edge=true", "--traefik", str(tool("traefik")))
        root = eventually(lambda: hosts.call("m1", "/shoal/v1/ingress/ca"), bool)
        found.ca.write_text(root["Certificate"])
        await_site(found)
        yield found


def await_site(site: Site) -> None:
    eventually(partial(site.curl, "-m", "3"), "hello\n".__eq__, 150, pause=1)


def await_problems(site: Site, count: int) -> list[dict]:
    problems = partial(site.cluster.call, "m1", "/shoal/v1/problems")
    return eventually(problems, lambda found: len(found) == count, 150, pause=2)


def test_firewall_on_a_tasks_node_is_named_and_the_program_sees_no_check(site) -> None:
    hosts = site.cluster
    logs = ("m1", "service", "logs", "site")
    before = eventually(partial(hosts.docker, *logs), lambda log: "response:200" in log)
    chain = "chain forward { type filter hook forward priority 0; policy drop; }"
    assert not hosts.on("m1", "nft", f"table inet filter {{ {chain}; }}").returncode
    try:
        (problem,) = await_problems(site, 1)
        assert "policy drop" in hosts.on("m1", "nft", "list table inet filter").stdout
    finally:
        hosts.on("m1", "nft", "delete table inet filter")
    assert (problem["Severity"], problem["Hosts"]) == ("critical", ["m1"])
    assert problem["Services"] == ["site"]
    assert "`inet filter forward` drops forwarded packets" in problem["Reason"]
    await_problems(site, 0)
    assert hosts.docker(*logs) == before


@pytest.mark.parametrize(
    "damage",
    [
        lambda _: "http: {middlewares: {other: {compress: {}}}}",
        lambda routes: routes.replace(':80"', ':81"'),
    ],
    ids=["no routes", "other backends"],
)
def test_traefik_that_lost_its_routes_gets_them_again(site: Site, damage) -> None:
    traefik = pid_of(site.cluster, EDGE, "shoal-ingress")
    (file,) = site.file(EDGE)
    routes = file.read_text()
    assert damage(routes) != routes
    file.write_text(damage(routes))
    eventually(file.read_text, lambda text: ':80"' in text, 90, pause=0.5)
    await_site(site)
    assert pid_of(site.cluster, EDGE, "shoal-ingress") == traefik


@pytest.mark.parametrize("freeze", [("kill", "-s", "STOP"), ("pause",)])
def test_frozen_traefik_is_replaced(site: Site, freeze: tuple[str, ...]) -> None:
    traefik = container_of(site.cluster, EDGE, "shoal-ingress")
    site.cluster.docker(EDGE, *freeze, traefik)
    await_site(site)
    assert container_of(site.cluster, EDGE, "shoal-ingress") != traefik
    assert "Traefik stopped answering" in str(site.cluster.call("m1", "/shoal/v1/ingress"))
