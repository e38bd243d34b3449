"""nft and libnftables: listings, errors, and the rulesets that Shoal writes as text."""

import json
import os
from contextlib import closing

import pytest

from agent.network.nftables.libnftables import Nft
from shoal.cli.doctor import kernel, mesh_firewall, network
from shoal.cli.doctor.finding import CheckedHost, Level
from shoal.common.host.config import HostConfig
from shoal.common.linux.netns import in_namespace, new_namespace
from shoal.model.errors import Internal
from tests.integration.network.conftest import lab, networks
from tests.integration.network.lab import (
    ADDRESSES,
    ON_GWBRIDGE,
    OUTSIDE,
    ask,
    ingress,
    namespace,
    publish,
    serving,
)

__all__ = ["lab", "networks"]

pytestmark = [pytest.mark.root, pytest.mark.slow]

HOST = CheckedHost(config=HostConfig())


@pytest.fixture
def nft():
    """The library, in a network namespace that the test runs in."""
    with new_namespace() as descriptor, closing(Nft()) as library:
        os.close(descriptor)
        yield library


def test_chains_are_listed_by_table(nft):
    nft.apply("add table inet a\nadd table inet empty\nadd table ip other\nadd chain inet a x")
    assert [nft.chains(table) for table in ("a", "empty", "other")] == [["x"], [], None]
    nft.apply("delete table inet a")
    assert (nft.chains("a"), nft.stateless_listing("a")) == (None, "")


def test_refused_commands_change_nothing_and_leave_the_library_usable(nft):
    with pytest.raises(Internal, match="No such file or directory"):
        nft.apply("add table inet a\nadd rule inet a absent accept")
    assert nft.chains("a") is None
    assert not nft.has_timeouts("a", "absent")
    nft.apply("add table inet a")
    assert nft.listing("a").split() == ["table", "inet", "a", "{", "}"]


def test_stateless_listing_lacks_only_the_values_of_counters(nft):
    nft.apply(
        "add table inet a\nadd chain inet a x\nadd rule inet a x counter packets 7 bytes 9"
    )
    stateless = nft.stateless_listing("a")
    assert nft.listing("a") == stateless.replace("counter", "counter packets 7 bytes 9")


def test_doctors_trial_rules_are_accepted():
    assert {finding.level for finding in kernel.features(HOST)} == {Level.OK}


@pytest.mark.parametrize(
    ("ports", "is_open"),
    [
        ("udp dport 51822", True),
        ("udp dport 51000-52000", True),
        ("udp dport { 53, 51820-51830 }", True),
        ("udp dport @open", True),
        ("meta l4proto { tcp, udp } th dport 51822", True),
        ("tcp dport 51822", False),
        ("udp dport != 51822", False),
    ],
)
def test_doctor_finds_the_mesh_port_in_the_json_listing(nft, ports, is_open):
    nft.apply(f"""
        add table inet guard
        add set inet guard open {{ type inet_service; elements = {{ 53, 51822 }}; }}
        add chain inet guard in {{ type filter hook input priority 0; policy drop; }}
        add rule inet guard in iifname "shoal-*" accept
        add rule inet guard in {ports} accept
    """)
    objects = json.loads(HOST.run(("nft", "-j", "list", "ruleset")).output)["nftables"]
    findings = mesh_firewall.judge_input(objects, HOST.config, 51822, "")
    assert [finding.level for finding in findings] == [Level.WARNING] * (not is_open)


def test_doctor_reads_the_rules_of_iptables(nft):
    def levels_after(rule):
        assert HOST.run(("iptables-nft", *rule.split())).status == 0
        return [finding.level for finding in network.firewalls(HOST)]

    assert levels_after("-A FORWARD -j REJECT") == [Level.PROBLEM]
    assert levels_after("-I FORWARD -i shoal-+ -j ACCEPT") == [Level.OK]


@pytest.mark.usefixtures("lab")
async def test_hosts_table_is_loaded_and_stays_readable_for_doctor(networks):
    """The agent writes some rules through netlink, and nft must be able to list those."""
    task = await networks["a"].attach("task", ON_GWBRIDGE)
    await publish(networks, ingress(8080, task))
    async with serving(task.netns_path, "task"):
        assert (await ask(namespace(OUTSIDE), ADDRESSES["b"], 8080))[0] == "task"
    with namespace("a").open() as file, in_namespace(file.fileno()):
        host = CheckedHost(config=HostConfig(instance="ta"))
        assert [finding.level for finding in network.firewalls(host)] == [Level.OK]
