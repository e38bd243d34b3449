from pathlib import Path

import pytest

from shoal.cli.sandbox.plan import Layout, SandboxPlan, check_behind_nat, check_name, check_size
from shoal.model.errors import InvalidArgument, NotFound


def plan(
    name: str = "quick", subnet: int = 7, managers: int = 3, workers: int = 2
) -> SandboxPlan:
    return SandboxPlan(
        name=name,
        subnet=subnet,
        managers=managers,
        workers=workers,
        uplink=False,
        base=Path("/base"),
    )


def test_hosts_have_names_roles_and_addresses() -> None:
    told = [(host.name, host.role, host.address) for host in plan().hosts]
    assert told == [
        ("m1", "manager", "10.77.7.11"),
        ("m2", "manager", "10.77.7.12"),
        ("m3", "manager", "10.77.7.13"),
        ("w1", "worker", "10.77.7.101"),
        ("w2", "worker", "10.77.7.102"),
    ]


def test_host_files_are_under_the_host_directory() -> None:
    host = plan().host("w1")
    assert host.docker_host == "unix:///base/quick/w1/run/docker.sock"
    assert host.log == Path("/base/quick/w1/state/host.log")


def test_the_largest_sandbox_has_unique_names_within_the_kernels_limits() -> None:
    largest = plan(name="a" * 24, subnet=254, managers=89, workers=99)
    hosts = largest.hosts
    for unique in ("name", "address", "mac", "netns", "instance", "cgroup", "directory"):
        assert len({getattr(host, unique) for host in hosts}) == len(hosts)
    assert max(len(host.instance) for host in hosts) <= 6
    assert len(largest.machine_link) <= 15
    assert largest.machine_address not in {host.address for host in hosts}


def test_two_sandboxes_share_nothing() -> None:
    one, other = plan("a", 1), plan("b", 2)
    for name in ("link_netns", "machine_link", "network", "nft_table", "directory"):
        assert getattr(one, name) != getattr(other, name)
    assert not {h.instance for h in one.hosts} & {h.instance for h in other.hosts}


def test_unknown_host_error_lists_existing_hosts() -> None:
    with pytest.raises(NotFound, match=r"has no host w9; its hosts are m1, m2, m3, w1, w2"):
        plan().host("w9")


@pytest.mark.parametrize("name", ["", "A", "a_b", "-a", "a-", "a/b", "..", "a" * 25, "a\n"])
def test_names_unsafe_for_paths_are_rejected(name: str) -> None:
    with pytest.raises(InvalidArgument):
        check_name(name)


@pytest.mark.parametrize("name", ["a", "a-b", "7", "a" * 24])
def test_valid_names_are_accepted(name: str) -> None:
    check_name(name)


@pytest.mark.parametrize(("managers", "workers"), [(0, 1), (-1, 0), (90, 0), (1, -1), (1, 100)])
def test_out_of_range_sizes_are_rejected(managers: int, workers: int) -> None:
    with pytest.raises(InvalidArgument):
        check_size(managers, workers)


@pytest.mark.parametrize(
    ("names", "error"),
    [(("w2",), "no host 'w2'; the hosts are m1, w1"), (("m1", "w1"), "leave at least one")],
)
def test_unusable_behind_nat_is_rejected(names: tuple[str, ...], error: str) -> None:
    with pytest.raises(InvalidArgument, match=error):
        check_behind_nat(Layout(managers=1, workers=1, uplink=False, behind_nat=names))
