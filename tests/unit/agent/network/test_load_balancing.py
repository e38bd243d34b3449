"""Backends of virtual IPs, and the changes from one state to the next."""

from collections.abc import Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.network.load_balancing import (
    MAX_BACKENDS,
    Backends,
    VipChange,
    VipState,
    apply_changes,
    changed_backends,
    plan_changes,
    virtual_ips,
)
from agent.network.nftables.vip_rules import (
    change_requests,
    pick_chain_requests,
    pick_chains_for,
)
from shoal.model.assignment import NetworkEndpoint, NetworkService
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID

NETWORK = NetworkID("net")
WEB = ServiceID("web")
Endpoints = Mapping[str, list[NetworkEndpoint]]


def service(*virtual: str) -> NetworkService:
    return NetworkService(network_id=NETWORK, service_id=WEB, name="web", virtual_ips=virtual)


def endpoint(number: int, *, serving: bool = True) -> NetworkEndpoint:
    return NetworkEndpoint(
        network_id=NETWORK,
        task_id=TaskID(f"t{number}"),
        node_id=NodeID("n"),
        underlay="192.0.2.1",
        addresses=(f"10.0.1.{number}", f"fd00::{number}"),
        mac="",
        service_id=WEB,
        serving=serving,
    )


def test_backends_are_serving_endpoints_of_same_ip_family() -> None:
    endpoints = [endpoint(3), endpoint(2), endpoint(4, serving=False)]
    assert virtual_ips(service("10.0.0.9", "FD00::0099"), endpoints) == {
        "10.0.0.9": ("10.0.1.2", "10.0.1.3"),
        "fd00::99": ("fd00::2", "fd00::3"),
    }
    assert virtual_ips(service("10.0.0.9"), []) == {"10.0.0.9": ()}
    assert virtual_ips(service(), endpoints) == {}


backend_sets = st.sets(st.integers(1, 9)).map(
    lambda numbers: tuple(sorted(f"10.0.1.{n}" for n in numbers))
)
states = st.dictionaries(st.sampled_from(["10.0.0.1", "10.0.0.2", "fd00::1"]), backend_sets)


class Kernel:
    """The kernel's maps in memory; rejects what nftables would reject."""

    def __init__(self) -> None:
        self.keys: dict[tuple[str, int], str] = {}

    def apply(self, change: VipChange) -> None:
        for vip, half, count in _deleted(change):
            for number in range(count):
                del self.keys[vip.address, half * MAX_BACKENDS + number]
        if change.new is not None:
            for number, backend in enumerate(change.new.backends):
                key = (change.new.address, change.new.half * MAX_BACKENDS + number)
                assert key not in self.keys
                self.keys[key] = backend


def _deleted(change: VipChange) -> list[tuple[VipState, int, int]]:
    if change.old is None:
        return []
    gone = [(change.old, 1 - change.old.half, change.old.stale_backends)]
    if change.new is None:
        gone.append((change.old, change.old.half, len(change.old.backends)))
    return gone


@pytest.mark.slow
@given(st.lists(states, max_size=6))
def test_any_sequence_of_changes_reaches_desired_backends(
    path: list[dict[str, Backends]],
) -> None:
    kernel = Kernel()
    vips: dict[str, VipState] = {}
    before: dict[str, Backends] = {}
    for wanted in path:
        used = dict(kernel.keys)
        done = plan_changes(vips, changed_backends(before, wanted))
        for change in done:
            if change.old is not None and change.new is not None:  # kept until the next change
                for number, backend in enumerate(change.old.backends):
                    key = (change.old.address, change.old.half * MAX_BACKENDS + number)
                    assert used[key] == backend
        for change in done:
            kernel.apply(change)
        vips = apply_changes(vips, done)
        before = wanted
        assert {a: vip.backends for a, vip in vips.items()} == wanted
        assert len(kernel.keys) == sum(
            len(p.backends) + p.stale_backends for p in vips.values()
        )
        for address, state in vips.items():
            start = state.half * MAX_BACKENDS
            chosen = [kernel.keys[address, start + n] for n in range(len(state.backends))]
            assert tuple(chosen) == state.backends


def test_netlink_messages_do_not_depend_on_other_virtual_ips() -> None:
    def change(others: int) -> list[bytes]:
        wanted = {f"10.1.{n // 250}.{n % 250}": ("10.0.1.1",) for n in range(others)}
        vips = apply_changes(
            {}, plan_changes({}, {**wanted, "10.0.0.1": ("10.0.1.1", "10.0.1.2")})
        )
        done = plan_changes(vips, {"10.0.0.1": ("10.0.1.1",)})
        return [
            request.body
            for request in (
                *pick_chain_requests(pick_chains_for(vips.values())),
                *change_requests(done),
            )
        ]

    assert change(10) == change(1000)


def test_change_lists_removed_backends() -> None:
    old = VipState(address="10.0.0.1", half=0, backends=("10.0.1.1", "10.0.1.2"))
    new = VipState(address="10.0.0.1", half=1, backends=("10.0.1.2",), stale_backends=2)
    assert list(VipChange(old, new).removed_backends()) == [("10.0.0.1", "10.0.1.1")]
    assert len(list(VipChange(old, None).removed_backends())) == 2
    assert not list(VipChange(None, new).removed_backends())
