"""The floating IP under faults, on a LAN and through a mesh."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from scripts.benchmarks.load.visitor import visiting
from tests.e2e.cluster import Cluster, pid_of
from tests.e2e.mesh_network import ip
from tests.e2e.test_floating_ip import DOMAIN, SERVICE, Lan, serving
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def lan(request: pytest.FixtureRequest, images: None) -> Iterator[Lan]:
    """A parameter is the flags of `shoal sandbox up`."""
    cluster = Cluster(f"v{os.getpid() % 100000}")
    try:
        cluster.up(1, 2, *getattr(request, "param", ()))
        cluster.load("demo-web-1")
        with serving(cluster, "w1", "w2") as found:
            yield found
    finally:
        cluster.sandbox("down")


def other(lan: Lan, node: str) -> str:
    return next(edge for edge in lan.edges if edge != node)


def problems(lan: Lan) -> str:
    return lan.shoal("cluster", "status", "--json", status=None)


def await_problem(lan: Lan, words: str) -> None:
    eventually(lambda: problems(lan), lambda text: words in text, pause=2)


@contextmanager
def stopped(lan: Lan, *nodes: str, is_crash: bool = False) -> Iterator[None]:
    """Stop the daemons; containers and keepalived keep running."""
    for node in nodes:
        lan.cluster.sandbox(*(("kill", node, "daemons") if is_crash else ("stop", node)))
    try:
        yield
    finally:
        for node in nodes:
            lan.cluster.sandbox("start", node)


def test_unusable_addresses_are_refused_and_change_nothing(lan: Lan) -> None:
    holder = lan.settled()
    for address, reason in (
        (lan.cluster.hosts["w2"]["address"], "is an IP address of node w2"),
        (lan.cluster.machine_address, "is in use by another machine"),
        (f"{lan.subnet}.0", "is the network address"),
        (f"{lan.subnet}.255", "is the broadcast address"),
        ("192.0.2.50", f"Choose a free address in {lan.subnet}.0/24"),
    ):
        assert reason in lan.shoal("ingress", "on", "--floating-ip", address, status=1)
    assert f"is held by {holder}." in lan.shoal("ingress", "on", "--floating-ip", lan.address)
    assert lan.address not in lan.shoal("ingress", "status").partition("The floating IP")[0]


def test_restarts_and_a_joining_node_do_not_move_the_address(lan: Lan) -> None:
    holder, claims = lan.settled(), lan.claims()
    with lan.request_in_flight():
        lan.cluster.sandbox("stop", holder)
        lan.cluster.sandbox("start", holder)
        lan.cluster.docker("m1", "node", "update", "--label-add", "lan=true", "m1")
        assert Lan(lan.cluster, (*lan.edges, "m1")).settled() == holder
        assert lan.claims() == claims
        lan.cluster.docker("m1", "node", "update", "--label-rm", "lan", "m1")
        eventually(lambda: lan.cluster.containers_on("m1", SERVICE), lambda left: not left)
    assert lan.settled() == holder


@pytest.mark.parametrize(
    ("fault", "repair"), [(("kill",), ("start",)), (("link", "down"), ("link", "up"))]
)
def test_lost_holder_is_replaced_and_does_not_take_the_address_back(
    lan: Lan, fault: tuple[str, ...], repair: tuple[str, ...]
) -> None:
    first = lan.settled()
    lan.cluster.sandbox(fault[0], first, *fault[1:])
    second = lan.holder_after(first)
    lan.await_site()
    with lan.request_in_flight():
        lan.cluster.sandbox(repair[0], first, *repair[1:])
        assert lan.settled() == second


def test_rebooting_holder_fails_no_request(lan: Lan) -> None:
    first = lan.settled()
    with visiting(lan.address, DOMAIN) as visitor:
        lan.cluster.reboot(first)
        assert lan.settled() == other(lan, first)
    assert visitor.summary()["failed"] == {}


def test_killed_keepalived_leaves_no_address_behind(lan: Lan) -> None:
    first = lan.settled()
    lan.set_availability(first, "pause")  # no new task cleans up
    os.kill(pid_of(lan.cluster, first, SERVICE), signal.SIGKILL)
    lan.holder_after(first)
    lan.set_availability(first, "active")


def test_holder_gives_way_while_its_traefik_hangs(lan: Lan) -> None:
    first = lan.settled()
    traefik = pid_of(lan.cluster, first, "shoal-ingress")
    os.kill(traefik, signal.SIGSTOP)
    try:
        lan.holder_after(first)
    finally:
        os.kill(traefik, signal.SIGCONT)


def test_last_node_that_can_hold_the_address_keeps_it_when_drained(lan: Lan) -> None:
    holder = lan.settled()
    spare = other(lan, holder)
    lan.cluster.docker(
        "m1", "service", "update", "-d", "--constraint-add", f"node.hostname!={spare}", SERVICE
    )
    eventually(lambda: lan.cluster.containers_on(spare, SERVICE), lambda left: not left)
    lan.set_availability(holder, "drain")
    eventually(
        lambda: lan.cluster.docker("m1", "service", "ps", "--no-trunc", SERVICE),
        lambda tasks: "until another node can take it" in tasks,
    )
    lan.await_site()
    lan.cluster.docker(
        "m1", "service", "update", "-d", "--constraint-rm", f"node.hostname!={spare}", SERVICE
    )
    lan.holder_after(holder)
    eventually(lambda: lan.cluster.containers_on(holder, SERVICE), lambda left: not left)
    lan.set_availability(holder, "active")


def test_two_holders_are_a_problem_until_they_hear_each_other(lan: Lan) -> None:
    lan.settled()
    table = ("ip", "test")
    chain = "{ chain in { type filter hook input priority 0; ip protocol 112 drop; }; }"
    for edge in lan.edges:  # a new holder that still heard the other one could give way
        lan.on_host(edge, "nft", "table", *table, chain)
    try:
        await_problem(lan, "w1 and w2 each hold the floating IP")
    finally:
        for edge in lan.edges:
            lan.on_host(edge, "nft", "delete", "table", *table)
    lan.settled()
    lan.await_site()


def test_stopped_holder_yields_once_another_node_can_serve(lan: Lan) -> None:
    first = lan.settled()
    second = other(lan, first)
    traefik = pid_of(lan.cluster, second, "shoal-ingress")
    with stopped(lan, first, is_crash=True):
        lan.set_availability(second, "pause")  # its agent kills it, but no new task starts
        os.kill(traefik, signal.SIGSTOP)
        try:
            await_problem(lan, f"is held by {first}, which is down")
            assert f"is held by {first}." in lan.shoal("ingress", "status", status=None)
            assert lan.holders() == [first]
        finally:
            with suppress(ProcessLookupError):
                os.kill(traefik, signal.SIGCONT)
            lan.set_availability(second, "active")
        assert lan.holder_after(first) == second
        lan.await_site()
        with stopped(lan, second):
            pass
        lan.keeps(second, seconds=5)  # against the priority that `first` has kept
    assert lan.settled() == second


def test_stopped_holder_finishes_its_requests_after_the_move(lan: Lan) -> None:
    first = lan.settled()
    with stopped(lan, first), lan.request_in_flight():
        lan.holder_after(first)
    assert lan.settled() != first


def test_stopped_holder_keeps_the_address_without_a_quorum(lan: Lan) -> None:
    holder = lan.settled()
    with stopped(lan, holder, "m1"):
        lan.keeps(holder, seconds=25)
        lan.await_site()
    assert lan.settled() == holder


def test_holder_that_is_cut_off_from_the_manager_alone_leaves_one_holder(lan: Lan) -> None:
    """The manager is a candidate too, so it takes the address when it hears no adverts."""
    holder, wide = lan.settled(), Lan(lan.cluster, (*lan.edges, "m1"))
    lan.cluster.docker("m1", "node", "update", "--label-add", "lan=true", "m1")
    assert wide.settled() == holder
    rule = f"ip saddr {lan.cluster.hosts[holder]['address']} drop"
    chain = f"{{ chain in {{ type filter hook prerouting priority -400; {rule}; }}; }}"
    lan.on_host("m1", "nft", "table", "ip", "test", chain)
    try:
        time.sleep(10)
        remaining = wide.holder_after()
        wide.keeps(remaining, seconds=5)
        assert f"is held by {remaining}." in lan.shoal("ingress", "status", status=None)
    finally:
        lan.on_host("m1", "nft", "delete", "table", "ip", "test")
        lan.cluster.docker("m1", "node", "update", "--label-rm", "lan", "m1")
    eventually(lambda: lan.cluster.containers_on("m1", SERVICE), lambda left: not left)
    lan.settled()


def test_other_machine_with_the_address_is_a_problem(lan: Lan) -> None:
    holder, words = lan.settled(), (f"{lan.address}/32", "dev", "lo")
    lan.on_host("m1", "ip", "address", "add", *words)
    try:
        await_problem(lan, f"{holder} and another machine each hold")
    finally:
        lan.on_host("m1", "ip", "address", "delete", *words)
    assert lan.settled() == holder


def test_keepalived_that_ignores_its_priority_is_a_problem(lan: Lan) -> None:
    lan.settled()
    files = {e: lan.cluster.run_directory(e) / "floating-ip/keepalived.conf" for e in lan.edges}
    texts = {edge: file.read_text() for edge, file in files.items()}

    def reload(path: str) -> None:
        for edge, file in files.items():
            file.write_text(texts[edge].replace("/tracked/", path))
            os.kill(pid_of(lan.cluster, edge, SERVICE), signal.SIGHUP)

    reload("/missing/")
    try:
        await_problem(lan, "keepalived on w1 and w2 ignores its priority")
    finally:
        reload("/tracked/")
    lan.settled()


def test_address_moves_without_a_manager(lan: Lan) -> None:
    first = lan.settled()
    lan.cluster.sandbox("stop", "m1")
    try:
        os.kill(pid_of(lan.cluster, first, "shoal-ingress"), signal.SIGKILL)
        lan.holder_after(first)
        lan.await_site()
    finally:
        lan.cluster.sandbox("start", "m1")
    lan.settled()


def test_only_candidate_holds_the_address_until_the_ingress_is_off(lan: Lan) -> None:
    holder = lan.settled()
    spare = other(lan, holder)
    with lan.request_in_flight():
        lan.cluster.docker("m1", "node", "update", "--label-rm", "lan", spare)
        eventually(lambda: lan.cluster.containers_on(spare, SERVICE), lambda left: not left)
    lan.shoal("ingress", "off")
    assert lan.holders() == []
    assert f"is held by {holder}." in lan.shoal("ingress", "on")
    lan.await_site()
    assert "error" not in lan.cluster.docker("m1", "service", "logs", SERVICE, check=False)
    lan.cluster.docker("m1", "node", "update", "--label-add", "lan=true", spare)
    assert lan.settled() == holder


def test_restore_keeps_running_keepalived_and_starts_no_other(
    lan: Lan, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHOAL_BACKUP_PASSPHRASE", "a passphrase for this test")
    lan.shoal("backup", "create", str(tmp_path / "backup"))
    newer = other(lan, lan.settled())
    before = lan.cluster.containers_on(newer, SERVICE)
    os.kill(pid_of(lan.cluster, newer, SERVICE), signal.SIGKILL)
    eventually(
        lambda: lan.cluster.containers_on(newer, SERVICE), lambda now: now not in ({}, before)
    )
    assert lan.address in lan.shoal("restore", "--force", str(tmp_path / "backup"))
    spare = other(lan, lan.settled())
    assert "is paused after a restore" in problems(lan)
    lan.cluster.sandbox("kill", spare)
    lan.cluster.sandbox("start", spare)
    eventually(
        lambda: lan.cluster.docker("m1", "service", "ps", "--no-trunc", SERVICE),
        lambda tasks: "paused after a restore" in tasks,
    )
    lan.shoal("ingress", "on")
    lan.settled()
    assert "paused" not in lan.shoal("ingress", "status")


def test_standby_takes_over_on_an_interface_that_was_created_again(lan: Lan) -> None:
    """As after a USB adapter is plugged in again, or a VLAN or a bond is restarted."""
    first = lan.settled()
    host = lan.cluster.hosts[second := other(lan, first)]
    mac = lan.on_host(second, "ip", "-brief", "link", "show", "eth0").split()[2]
    ip(host["netns"], "link delete eth0")
    ip(
        f"shoal-{lan.cluster.name}-link",
        f"link add {second} type veth peer name eth0 netns {host['netns']}",
        f"link set {second} master shoal up",
    )
    ip(host["netns"], f"link set eth0 address {mac} up")
    ip(host["netns"], f"address add {host['address']}/24 dev eth0")
    assert lan.settled() == first
    lan.set_availability(first, "drain")
    assert lan.holder_after(first) == second
    lan.set_availability(first, "active")


@pytest.mark.parametrize(
    "scenario",
    [
        test_unusable_addresses_are_refused_and_change_nothing,
        test_restarts_and_a_joining_node_do_not_move_the_address,
        pytest.param(
            partial(
                test_lost_holder_is_replaced_and_does_not_take_the_address_back,
                fault=("kill",),
                repair=("start",),
            ),
            id="lost_holder",
        ),
        test_rebooting_holder_fails_no_request,
        test_two_holders_are_a_problem_until_they_hear_each_other,
        test_stopped_holder_finishes_its_requests_after_the_move,
        test_holder_that_is_cut_off_from_the_manager_alone_leaves_one_holder,
        test_other_machine_with_the_address_is_a_problem,
        test_address_moves_without_a_manager,
        test_standby_takes_over_on_an_interface_that_was_created_again,
    ],
)
@pytest.mark.parametrize("lan", [("--mesh",)], ids=["mesh"], indirect=True)
def test_through_a_mesh(lan: Lan, scenario: Callable[[Lan], None]) -> None:
    """A mesh changes only the nodes' IP addresses, and the path of their adverts."""
    scenario(lan)
