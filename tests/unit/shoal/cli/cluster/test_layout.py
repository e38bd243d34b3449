"""The choice of managers, of the order of joining, and of each host's options."""

import pytest

from manager.api.live.removal_risks import lost_paths
from shoal.cli.__main__ import build_parser
from shoal.cli.cluster import layout
from shoal.cli.cluster.host_options import options_of_hosts, with_ssh_address
from shoal.model.api.mesh import MeshHostOptions
from shoal.model.errors import InvalidArgument
from shoal.model.mesh import MeshPeer
from shoal.model.validate.mesh import MAX_ENDPOINTS


def senders(names, reachable):
    return {name: set(names) - {name} if name in reachable else set() for name in names}


def objections(heard, no_relay=""):
    hosts = {
        name: layout.Exposure((), "", MeshHostOptions(allows_relay=name not in no_relay))
        for name in heard
    }
    return list(layout.check_paths(heard, hosts))


def options(*words):
    arguments = build_parser({"cluster"}).parse_args(["cluster", "create", *words])
    return options_of_hosts(arguments, arguments.no_relay)


def test_up_to_three_hosts_become_managers_in_an_odd_number():
    assert [layout.manager_count(n, None, 0) for n in range(1, 7)] == [1, 1, 3, 3, 3, 3]
    assert (layout.manager_count(4, None, 1), layout.manager_count(6, 5, 1)) == (1, 5)


@pytest.mark.parametrize(("wanted", "named"), [(0, 0), (4, 0), (1, 2)])
def test_impossible_number_of_managers_is_rejected(wanted, named):
    with pytest.raises(InvalidArgument, match="--managers must be from"):
        layout.manager_count(3, wanted, named)


def test_reachable_hosts_are_preferred_unless_others_are_named():
    heard = senders("abcde", reachable="ce")
    assert layout.choose_managers(heard, 3, []) == ["c", "e", "a"]
    assert layout.choose_managers(heard, 1, ["b"]) == ["b"]


def test_relay_joins_before_the_hosts_that_need_it():
    assert layout.join_waves(senders("abc", reachable="c"), ["a"]) == [["c"], ["b"]]


def test_single_reachable_host_is_a_warning():
    (only,) = objections(senders("abc", reachable="b"))
    assert (only.host, only.is_warning) == ("b", True)
    assert objections(senders("abc", reachable="ab")) == []


def test_hosts_without_a_path_are_refused_with_the_remedy():
    (closed,) = objections(senders("ab", reachable=""))
    assert not closed.is_warning
    assert "Open UDP port 51822" in closed.text
    (no_relay,) = objections(senders("abc", reachable="a"), no_relay="a")
    assert "Leave out --no-relay for a" in no_relay.text


def test_estimate_prefers_public_addresses():
    hosts = {
        name: layout.Exposure([address], address, MeshHostOptions())
        for name, address in (("home", "192.168.1.5"), ("cloud", "203.0.113.5"))
    }
    assert layout.ranked(layout.estimate_senders(hosts)) == ["cloud", "home"]


def test_options_apply_to_the_host_that_they_name():
    flags = (
        "--mesh-port=B=4500",
        "--mesh-port=4000",
        "--endpoint=b=Home.Example",
        "--no-relay=a",
    )
    assert options("root@a", "pi@b:2222", *flags) == {
        "root@a": MeshHostOptions(port=4000, allows_relay=False),
        "pi@b:2222": MeshHostOptions(port=4500, given_endpoints=("home.example:4500",)),
    }


@pytest.mark.parametrize(
    ("word", "message"),
    [
        ("--endpoint=example.com", "which host"),
        ("--endpoint=a=x y", "invalid endpoint"),
        ("--mesh-port=c=1", "must be one of the hosts"),
        ("--mesh-port=70000", "from 1 to 65535"),
        ("--mesh-port=²", "not a number"),
        ("a", "named twice"),
        ("root:secret@c", "without a password"),
        ("c; reboot", "not an SSH destination"),
    ],
)
def test_bad_option_is_rejected_before_any_login(word, message):
    with pytest.raises(InvalidArgument, match=message):
        options("a", "b", word)


@pytest.mark.parametrize(
    ("address", "endpoints"),
    [("2001:db8::1", ("[2001:db8::1]:51822",)), ("127.0.0.1", ()), ("localhost", ()), ("", ())],
)
def test_address_that_ssh_used_is_an_endpoint_unless_it_is_local(address, endpoints):
    assert with_ssh_address(MeshHostOptions(), address).given_endpoints == endpoints


def test_ssh_address_replaces_the_last_endpoint_of_a_full_list():
    full = tuple(f"192.0.2.{number}:51822" for number in range(1, MAX_ENDPOINTS + 1))
    options = with_ssh_address(MeshHostOptions(given_endpoints=full), "198.51.100.7")
    assert options.given_endpoints == (*full[:-1], "198.51.100.7:51822")


def test_removal_of_the_last_relay_is_a_loss():
    peers = [
        MeshPeer(
            address=name, public_key="", name=name, node_id=name, direct_peers=tuple(direct)
        )
        for name, direct in {"r": "sab", "s": "rab", "a": "", "b": ""}.items()
    ]
    assert list(lost_paths(peers, {"r"})) == []
    assert "between a and b" in next(lost_paths(peers, {"r", "s"}))
