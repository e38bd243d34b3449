"""Which cluster networks are active, and what a new assignment changes."""

import pytest
from msgspec.structs import replace

from agent.network.cluster_networks import ActiveClusterNetworks
from agent.network.desired_state import ClusterNetworks
from agent.network.link_plan import VxlanEntries
from shoal.model.assignment import AssignedNetwork, NetworkEndpoint, NetworkService
from shoal.model.errors import Unavailable
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID
from shoal.model.spec.service import PortConfig

RED = AssignedNetwork(id=NetworkID("red"), name="red", vni=4097)
INNER = AssignedNetwork(id=NetworkID("inner"), name="inner", vni=4098, internal=True)


def endpoint(number: int, node: str = "b", network: str = "red") -> NetworkEndpoint:
    return NetworkEndpoint(
        network_id=NetworkID(network),
        task_id=TaskID(f"t{number}"),
        node_id=NodeID(node),
        underlay=f"192.0.2.{ord(node)}",
        addresses=(f"10.9.0.{number}", f"fd00::{number}"),
        mac=f"02:00:00:00:00:{number:02x}",
    )


def assignment(
    *endpoints: NetworkEndpoint, networks: tuple[AssignedNetwork, ...] = (RED, INNER)
) -> ClusterNetworks:
    return ClusterNetworks(
        node_id=NodeID("a"),
        underlay="192.0.2.97",
        networks={network.id: network for network in networks},
        endpoints={member.key: member for member in endpoints},
        services={},
    )


def activated(assigned: ClusterNetworks) -> ActiveClusterNetworks:
    networks = ActiveClusterNetworks()
    networks.assign(assigned)
    assert networks.activate(RED.id)
    return networks


def entries(*endpoints: NetworkEndpoint) -> VxlanEntries:
    return VxlanEntries(
        neighbours={a: member.mac for member in endpoints for a in member.addresses},
        forwarding={member.mac: member.underlay for member in endpoints},
        in_bridge_fdb=True,
    )


def test_only_remote_endpoints_of_the_network_get_entries() -> None:
    assigned = assignment(endpoint(1), endpoint(2, "a"), endpoint(3, network="inner"))
    planned = activated(assigned).overlay_plans()
    assert list(planned) == ["red"]
    assert planned[RED.id].entries == entries(endpoint(1))
    assert planned[RED.id].underlay == "192.0.2.97"


def test_change_contains_only_modified_endpoints() -> None:
    networks = activated(assignment(endpoint(1), endpoint(2), endpoint(3)))
    rebuilt, changes = networks.assign(assignment(endpoint(1), endpoint(2, "c"), endpoint(4)))
    assert not rebuilt
    (change,) = changes
    assert change.vni == 4097
    assert change.removed == entries(endpoint(2), endpoint(3))
    assert change.added == entries(endpoint(2, "c"), endpoint(4))
    assert networks.overlay_plans()[RED.id].entries == entries(
        endpoint(1), endpoint(2, "c"), endpoint(4)
    )
    assert networks.assign(assignment(endpoint(1), endpoint(2, "c"), endpoint(4))) == (
        False,
        [],
    )


def test_task_that_moves_to_this_node_loses_its_entry() -> None:
    networks = activated(assignment(endpoint(1)))
    _, (change,) = networks.assign(assignment(endpoint(1, "a")))
    assert (change.removed, change.added) == (entries(endpoint(1)), entries())
    _, (change,) = networks.assign(assignment(endpoint(1)))
    assert (change.removed, change.added) == (entries(), entries(endpoint(1)))


def test_serving_flag_does_not_change_kernel_entries() -> None:
    networks = activated(assignment(endpoint(1)))
    _, changes = networks.assign(assignment(replace(endpoint(1), serving=True)))
    assert changes == []


def test_unassigned_network_is_kept_while_in_use() -> None:
    networks = activated(assignment(endpoint(1)))
    assert networks.assign(assignment(networks=(INNER,))) == (False, [])
    assert networks.overlay_plans()[RED.id].entries == entries(endpoint(1))
    assert networks.keep_only(()) is True
    assert networks.overlay_plans() == {}
    assert networks.keep_only(()) is False
    with pytest.raises(Unavailable, match="network red is not known on this host yet"):
        networks.activate(RED.id)


def test_mtu_or_underlay_change_rebuilds_devices() -> None:
    networks = activated(assignment())
    assert networks.assign(assignment(networks=(replace(RED, mtu=1400),)))[0]
    assert networks.assign(
        replace(assignment(networks=(replace(RED, mtu=1400),)), underlay="::")
    )[0]


def test_internal_network_without_ports_needs_no_gateway_network() -> None:
    service = NetworkService(
        network_id=INNER.id, service_id=ServiceID("s"), name="s", ports=(PortConfig(),)
    )
    networks = activated(replace(assignment(), services={service.key: service}))
    assert not networks.needs_gateway_network(["inner"], ServiceID("other"))
    assert networks.needs_gateway_network(["inner"], ServiceID("s"))
    assert networks.needs_gateway_network(["inner", "red"], ServiceID("other"))
    assert networks.needs_gateway_network([], ServiceID("other"))
    assert networks.needs_gateway_network(["unknown"], ServiceID("other"))


def test_encrypted_network_forwards_only_to_nodes_with_a_tunnel() -> None:
    secret = replace(RED, encrypted=True)
    assigned = assignment(endpoint(1, "b"), endpoint(2, "c"), networks=(secret,))
    networks = activated(assigned)
    planned = networks.overlay_plans()[RED.id]
    assert planned.encrypted
    assert planned.entries.forwarding == {}
    assert networks.encrypted() == {RED.id: "red"}
    assert networks.set_tunnel_addresses({NodeID("b"): "10.0.2.254"})
    assert not networks.set_tunnel_addresses({NodeID("b"): "10.0.2.254"})
    planned = networks.overlay_plans()[RED.id]
    assert planned.entries.forwarding == {"02:00:00:00:00:01": "10.0.2.254"}
    assert len(planned.entries.neighbours) == 4
    # added and removed endpoints use the tunnel address too
    _, (change,) = networks.assign(
        assignment(endpoint(2, "c"), endpoint(3, "b"), networks=(secret,))
    )
    assert change.removed.forwarding == {"02:00:00:00:00:01": "10.0.2.254"}
    assert change.added.forwarding == {"02:00:00:00:00:03": "10.0.2.254"}


def test_unencrypted_networks_ignore_the_tunnel() -> None:
    networks = activated(assignment(endpoint(1)))
    assert networks.encrypted() == {}
    assert not networks.set_tunnel_addresses({NodeID("b"): "10.0.2.254"})
    assert networks.overlay_plans()[RED.id].entries == entries(endpoint(1))
