"""Converts the cluster into the JSON of `GET /swarm` and of `Swarm` in `GET /info`. Pure."""

from collections.abc import Mapping, Sequence

import msgspec

from manager.api.engine.wire.envelope import Json, envelope
from manager.api.engine.wire.nodes import tls_json
from manager.cluster_objects.cluster import TLSInfo
from shoal.model.ids import NodeID
from shoal.model.objects import Cluster, Node
from shoal.model.problems.store_usage import StoreUsage, store_warning
from shoal.model.states import NodeRole

TWO_MANAGERS = (
    "WARNING: Running Swarm in a two-manager configuration. This configuration provides"
    " no fault tolerance, and poses a high risk to lose control over the cluster."
    " Refer to https://docs.docker.com/engine/swarm/admin_guide/ to configure the"
    " Swarm for fault-tolerance."
)


def cluster_json(cluster: Cluster, tls_info: TLSInfo) -> Json:
    """Return the cluster without its join tokens. The CA key is never shown."""
    ca = msgspec.structs.replace(cluster.spec.ca_config, signing_ca_key="")
    return {
        **envelope(cluster),
        "Spec": msgspec.structs.replace(cluster.spec, ca_config=ca),
        "TLSInfo": tls_json(tls_info),
        "RootRotationInProgress": bool(cluster.next_root),
        "DefaultAddrPool": cluster.default_addr_pool,
        "SubnetSize": cluster.subnet_size,
        "DataPathPort": cluster.data_path_port,
    }


def swarm_json(cluster: Cluster, tls_info: TLSInfo, worker: str, manager: str) -> Json:
    """Return the cluster with its join tokens."""
    return {
        **cluster_json(cluster, tls_info),
        "JoinTokens": {"Worker": worker, "Manager": manager},
    }


def info_json(me: NodeID, nodes: Sequence[Node], cluster: Cluster, tls_info: TLSInfo) -> Json:
    """Return the Swarm section of `GET /info` on a manager."""
    this_node = next((node for node in nodes if node.id == me), None)
    managers = [node for node in nodes if node.manager is not None]
    return {
        "NodeID": me,
        "NodeAddr": (this_node.addr or this_node.joined_from) if this_node is not None else "",
        "LocalNodeState": "active",
        "ControlAvailable": True,
        "Error": "",
        "RemoteManagers": [
            {"NodeID": node.id, "Addr": node.manager.addr}
            for node in managers
            if node.manager is not None
        ],
        "Nodes": len(nodes),
        "Managers": len(managers),
        "Cluster": cluster_json(cluster, tls_info),
    }


def warnings(nodes: Sequence[Node], usages: Mapping[NodeID, StoreUsage]) -> list[str]:
    """Return the warnings of `GET /info`: two managers, or a store that is nearly full."""
    managers = sum(1 for node in nodes if node.spec.role == NodeRole.MANAGER.value)
    found = [TWO_MANAGERS] if managers == 2 else []
    names = {node.id: node.hostname for node in nodes}
    if usages:
        fullest = max(usages, key=lambda manager: usages[manager].fullness)
        where = names.get(fullest) or fullest
        if warning := store_warning(usages[fullest], where):
            found.append(f"WARNING: {warning}; {usages[fullest].advice}")
    return found
