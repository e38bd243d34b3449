"""The path decider, on a model network. Times are those of the model."""

import itertools

import pytest
from msgspec.structs import replace

from tests.unit.agent.mesh.model_network import Network, Router

DISTANT = {"delay": 0.075, "loss": 0.02}


def settle(network, seconds=10):
    network.boot()
    network.seconds_until(network.is_connected)
    network.run(seconds)


def two_relays_and_two_homes(network):
    relays = [network.add(is_manager=True), network.add()]
    homes = [network.add("symmetric"), network.add("symmetric")]
    settle(network)
    return relays, homes


def kinds(one, other):
    return {one.path_to(other).kind, other.path_to(one).kind}


def test_every_kind_of_host_gets_its_best_path():
    network = Network()
    dual, other_dual = network.add("dual", is_manager=True), network.add("dual")
    symmetric, cloud = network.add("symmetric"), network.add("one-to-one")
    only_ipv6 = network.add("ipv6", given=())
    home = Router("symmetric", "203.0.113.1")
    twin, neighbor = network.add("home", router=home), network.add("home", router=home)
    settle(network, 20)
    assert twin.peer.own_addresses == symmetric.peer.own_addresses
    assert dual.path_to(other_dual).endpoint == "[2001:db8::2]:51822"
    assert twin.path_to(neighbor).endpoint == "192.168.1.11:51822"
    assert symmetric.path_to(cloud).endpoint == "198.51.100.4:51822"
    assert kinds(only_ipv6, dual) == {"direct"}
    for pair in ((symmetric, twin), (symmetric, neighbor), (only_ipv6, cloud)):
        assert kinds(*pair) == {"relayed"}
    assert "192.168.1.11:51822" in symmetric.path_to(neighbor).tried
    assert dual.path_to(cloud).round_trip_seconds == pytest.approx(0.02)


@pytest.mark.slow
@pytest.mark.seeds(6)
def test_random_mesh_connects_despite_wrong_clocks_and_loss(seed):
    network = Network(seed, skew=3600, **DISTANT)
    network.add("dual", is_manager=True)
    for _ in range(4):
        kind = network.random.choice(["public", "ipv6", "cone", "symmetric", "one-to-one"])
        network.add(kind, is_manager=network.random.random() < 0.3)
    network.boot(within=2)
    assert network.seconds_until(network.is_connected) < 20
    network.random.choice(network.hosts).boot()
    network.run(3)
    assert network.seconds_until(network.is_connected) < 20


@pytest.mark.seeds(3)
def test_all_hosts_boot_at_once_without_a_quorum(seed):
    network = Network(seed)
    two_relays_and_two_homes(network)
    network.has_quorum = False
    network.boot(within=seed % 3 / 2)
    assert network.seconds_until(network.is_connected) < 5


@pytest.mark.seeds(3)
def test_new_host_reaches_a_manager_behind_nat_before_it_is_reported(seed):
    network = Network(seed, skew=seed % 3)
    network.add("symmetric", is_manager=True)
    network.add()
    network.add("cone")
    settle(network)
    new = network.add("symmetric")
    network.has_quorum = False
    new.boot()
    assert network.seconds_until(network.is_connected) < 6


@pytest.mark.seeds(3)
def test_changed_public_address_causes_a_short_gap(seed):
    network = Network(seed)
    relays, homes = two_relays_and_two_homes(network)
    for number, sender in enumerate((*relays, homes[1])):
        network.start_traffic(sender, homes[0])
        homes[0].router.move(f"203.0.113.{number + 1}")
        assert network.longest_gap(sender, homes[0], 5) < 2


@pytest.mark.seeds(3)
def test_other_relay_takes_over(seed):
    network = Network(seed, skew=seed % 3 * 10.3)
    relays, homes = two_relays_and_two_homes(network)
    network.start_traffic(*homes)
    dying, other = sorted(relays, key=lambda r: r.address != homes[0].path_to(homes[1]).relay)
    dying.is_up = False
    assert network.longest_gap(*homes, 8) < 3
    assert homes[0].path_to(homes[1]).relay == other.address


def test_host_that_refuses_to_relay_is_not_used():
    network = Network()
    network.add(is_manager=True, allows_relay=False)
    homes = network.add("symmetric"), network.add("symmetric")
    network.boot()
    network.run(20)
    assert kinds(*homes) == {"none"}
    assert not any(t.endpoint.startswith("10.63.") for t in homes[0].tunnels.values())


def test_hosts_that_search_for_a_dead_peer_pass_no_packets_in_a_circle():
    network = Network()
    hosts = [network.add(is_manager=True) for _ in range(4)]
    settle(network)
    hosts[0].is_up = False
    network.run(40)
    assert network.count("writes") > 0
    assert network.count("relayed twice") == 0


def test_new_device_gets_its_paths_back_from_remembered_endpoints():
    network = Network()
    (manager, _), homes = two_relays_and_two_homes(network)
    network.start_traffic(homes[0], manager)
    network.after(1, manager.boot)
    assert network.longest_gap(homes[0], manager, 5) < 0.5


def test_host_that_was_off_for_long_is_found_again():
    network = Network()
    manager, home = network.add(is_manager=True), network.add("symmetric")
    settle(network)
    manager.is_up = False
    network.run(60)
    before = home.counts["readings"]
    network.run(100)
    assert home.counts["readings"] - before < 25
    manager.boot()
    assert network.seconds_until(network.is_connected) < 6


@pytest.mark.parametrize("seconds", [63, 69, 78])
def test_relayed_path_returns_soon_after_its_only_relay(seconds):
    network = Network()
    relay = network.add(is_manager=True)
    homes = network.add("symmetric"), network.add("symmetric")
    settle(network)
    relay.is_up = network.has_quorum = False
    network.run(seconds)
    relay.boot()
    network.seconds_until(lambda: all(kinds(relay, home) == {"direct"} for home in homes))
    assert network.seconds_until(network.is_connected) < 2


def test_host_that_boots_with_its_clock_in_the_past_is_accepted_again():
    network = Network()
    network.add(is_manager=True)
    home = network.add("symmetric")
    settle(network)
    home.skew = -86400
    home.boot()
    assert network.seconds_until(network.is_connected) < 10


def test_busy_path_that_loses_its_hellos_for_a_while_is_kept():
    network = Network()
    (manager, _), (home, _) = two_relays_and_two_homes(network)
    network.start_traffic(manager, home, every=0.01)
    manager.stop_agent()
    network.cuts.add((home, manager))
    for _ in range(12):
        network.run(0.25)
        assert home.path_to(manager).kind == "direct"
    network.seconds_until(lambda: home.path_to(manager).kind != "direct", limit=5)


def test_restarted_agent_changes_neither_endpoint_nor_report():
    network = Network()
    (manager, _), _ = two_relays_and_two_homes(network)
    before = [manager.counts[what] for what in ("writes", "resets", "reports")]
    manager.stop_agent()
    network.run(10)
    assert network.is_connected()
    manager.start_agent()
    network.run(40)
    assert [manager.counts[what] for what in ("writes", "resets", "reports")] == before


@pytest.mark.seeds(3)
def test_busy_path_returns_from_its_relay(seed):
    network = Network(seed, delay=0.02)
    network.add(is_manager=True)
    pair = network.add(), network.add("symmetric")
    settle(network)
    network.cut(*pair)
    network.run(9)
    assert kinds(*pair) == {"relayed"}
    network.start_traffic(*pair, every=0.01)
    network.start_traffic(*reversed(pair), every=0.01)
    network.cuts.clear()
    network.seconds_until(lambda: kinds(*pair) == {"direct"}, limit=20)
    network.run(3)
    assert kinds(*pair) == {"direct"}


def test_path_that_fails_in_one_direction_moves_to_a_relay():
    network = Network()
    one, other, _ = (network.add(is_manager=True) for _ in range(3))
    settle(network)
    network.cuts.add((one, other))
    network.run(6)
    assert kinds(one, other) == {"relayed"}


def test_name_with_a_new_address_is_followed():
    network = Network()
    manager = network.add("one-to-one", is_manager=True, given=("home.example.com:51822",))
    worker = network.add("symmetric")
    worker.resolved = {"home.example.com": (manager.router.address,)}
    settle(network)
    manager.router.move("203.0.113.7")
    network.run(70)
    assert kinds(manager, worker) == {"none"}
    worker.resolved = {"home.example.com": ("203.0.113.7",)}
    assert network.seconds_until(network.is_connected) < 4


@pytest.mark.slow
def test_distant_lossy_paths_do_not_flap():
    network = Network(**DISTANT)
    two_relays_and_two_homes(network)
    network.run(20)
    pairs = list(itertools.permutations(network.hosts, 2))

    def routes():
        return [(a.path_to(b).endpoint, a.path_to(b).relay) for a, b in pairs]

    before = routes(), network.count("reports"), network.count("resets")
    for _ in range(600):
        network.run(1)
        assert (routes(), network.count("reports"), network.count("resets")) == before


def test_stalled_host_does_not_blame_its_paths():
    network = Network()
    (manager, _), _ = two_relays_and_two_homes(network)
    before = manager.counts["writes"], manager.counts["resets"], network.count("reports")
    manager.stalled_until = network.now + 1
    network.run(5)
    assert network.is_connected()
    assert (
        manager.counts["writes"],
        manager.counts["resets"],
        network.count("reports"),
    ) == before


@pytest.mark.parametrize("silent", [1, 2])
def test_hosts_that_ignore_pings_keep_their_path(silent):
    network = Network()
    hosts = network.add(), network.add()
    for host in hosts[:silent]:
        host.answers_pings = False
    settle(network)
    before = network.count("writes"), network.count("resets")
    network.run(60)
    assert network.is_connected()
    assert (network.count("writes"), network.count("resets")) == before


@pytest.mark.seeds(3)
def test_hosts_that_ignore_pings_return_from_their_relay(seed):
    network = Network(seed)
    hosts = [network.add() for _ in range(3)]
    for host in hosts:
        host.answers_pings = False
    network.cut(*hosts[:2])
    settle(network, 3)
    assert kinds(*hosts[:2]) == {"relayed"}
    network.cuts.clear()
    network.seconds_until(lambda: kinds(*hosts[:2]) == {"direct"}, limit=15)


def test_idle_worker_of_a_large_mesh_sends_few_hellos_and_rarely_reads_the_device():
    network = Network()
    hosts = [network.add(is_manager=number < 3) for number in range(12)]
    settle(network)
    worker = hosts[6]
    worker.counts.clear()
    network.run(30)
    assert worker.counts["hellos"] / 30 < 3 * 2 + 8 / 5
    assert worker.counts["readings"] <= 2
    assert worker.counts["writes"] == worker.counts["resets"] == 0


def test_peer_with_a_new_key_starts_without_a_path():
    network = Network()
    one, other = network.add(), network.add()
    settle(network)
    other.peer = replace(other.peer, public_key="new")
    network.publish()
    assert one.path_to(other).kind == "none"
    assert one.decider.last_working() == {}
