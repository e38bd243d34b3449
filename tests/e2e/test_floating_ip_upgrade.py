"""A floating IP of Shoal 0.4.0, whose cluster is upgraded directly."""

import os
from collections.abc import Iterator

import pytest

from agent.floating_ip.program import watches_priority
from shoal.cli.doctor.finding import CheckedHost
from shoal.common.host.config import HostConfig
from shoal.common.host.programs.etcd_known_bugs import find_version
from shoal.common.host.programs.keepalived import find_keepalived
from tests.e2e.cluster import Cluster
from tests.e2e.test_floating_ip import DOMAIN, SERVICE, Lan
from tests.polling import eventually
from tests.tools import tool
from tests.upgrade.switching import upgrade_directly
from tests.upgrade.versions import FOURTH, TODAY, earlier

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

NODES = ("w1", "m1", "w2")


@pytest.fixture
def lan(images: None) -> Iterator[Lan]:
    cluster = Cluster(f"u{os.getpid() % 100000}")
    with earlier(FOURTH) as old:
        cluster.shoal = (str(old.shoal),)
        try:
            cluster.up(1, 2)
            cluster.load("demo-web-1")
            cluster.docker(
                *("m1", "service", "create", "-d", "--no-resolve-image", "--name", "floating"),
                *("--mode=global", f"--label=shoal.ingress.host={DOMAIN}", "demo/web:1"),
            )
            yield Lan(cluster, NODES)
        finally:
            cluster.shoal = (str(TODAY.shoal),)
            cluster.sandbox("down")


def following(lan: Lan) -> list[bool]:
    """Return for each running keepalived whether it watches its priority."""
    processes = lan.cluster.containers_of(SERVICE).values()
    return [watches_priority(int(process.split()[0])) for process in processes]


def test_upgrade_leaves_a_working_address_in_place_and_repairs_a_broken_one(lan: Lan) -> None:
    """0.4.0 runs keepalived 2.2.7 well. Later ones ignore their priority, or do not start."""
    said = CheckedHost(config=HostConfig()).run((str(find_keepalived()), "--version")).output
    works = find_version(said) < (2, 2, 8)
    for node in () if works else ("w1", "w2"):  # so Debian 13's starts there, as Ubuntu's does
        (directory := lan.cluster.run_directory(node) / "floating-ip").mkdir(exist_ok=True)
        (directory / "keepalived.config-opts").write_text("unknown\n")
    flags = ("--traefik", str(tool("traefik")), "--floating-ip", lan.address)
    lan.shoal("ingress", "on", *flags)
    if works:
        holder, before = lan.settled(), lan.cluster.containers_of(SERVICE)
        claims = lan.claims()
    upgrade_directly(lan.cluster)
    lan.await_site()
    if works:
        assert lan.settled() == holder
        assert (lan.cluster.containers_of(SERVICE), lan.claims()) == (before, claims)
    eventually(lambda: following(lan), lambda found: found == [True] * len(NODES), pause=0.5)
    holder = lan.settled()
    lan.set_availability(holder, "drain")
    lan.holder_after(holder)
    lan.await_site()
