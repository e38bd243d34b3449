"""Converts nodes into the JSON of `GET /nodes`. Pure."""

from manager.api.engine.wire.envelope import Json, envelope
from manager.cluster_objects.cluster import TLSInfo
from shoal.model.ids import NodeID
from shoal.model.ingress.traefik_source import CAPABLE_LABEL
from shoal.model.nodes.notes import NOTE
from shoal.model.objects import Node
from shoal.model.states import NodeState, Reachability
from shoal.model.store_health import is_store_down
from shoal.model.subnet_conflicts import RouteConflicts


def node_json(
    node: Node, leader: NodeID | None, tls_info: TLSInfo, route_conflicts: RouteConflicts
) -> Json:
    """Return the node as JSON; `leader` is the current leader's id."""
    out = envelope(node)
    out["Spec"] = node.spec
    out["Description"] = _description(node, tls_info)
    status: Json = {"State": node.state.value}
    taken = f"not published on this host: {_taken_ports(node)}" if node.taken_ports else ""
    if message := "; ".join(
        filter(None, (node.message, taken, *route_conflicts.of(node.routes)))
    ):
        status["Message"] = message
    status["Addr"] = node.addr or node.joined_from
    out["Status"] = status
    if node.manager is not None:
        out["ManagerStatus"] = _manager_status(node, leader)
    return out


def _taken_ports(node: Node) -> str:
    return "; ".join(map(str, node.taken_ports))


def reachability(node: Node) -> Reachability:
    """Derive a manager's reachability from its node state, and its report about etcd."""
    if is_store_down(node):
        return Reachability.UNREACHABLE
    if node.state is NodeState.READY:
        return Reachability.REACHABLE
    if node.state in (NodeState.DOWN, NodeState.DISCONNECTED):
        return Reachability.UNREACHABLE
    return Reachability.UNKNOWN


def _manager_status(node: Node, leader: NodeID | None) -> Json:
    out: Json = {}
    if node.id == leader:
        out["Leader"] = True
    out["Reachability"] = reachability(node).value
    out["Addr"] = node.manager.addr if node.manager is not None else ""
    return out


def _description(node: Node, tls_info: TLSInfo) -> Json:
    out: Json = {"TLSInfo": tls_json(tls_info)}
    described = node.description
    if described is None:
        return out
    engine: Json = {"EngineVersion": described.engine.engine_version}
    if labels := {k: v for k, v in described.engine.labels.items() if k != CAPABLE_LABEL}:
        engine["Labels"] = labels
    engine["Plugins"] = [
        {"Type": kind, "Name": name}
        for kind, name in described.engine.plugins
        if not kind.startswith(NOTE)
    ]
    resources: Json = {
        "NanoCPUs": described.resources.nano_cpus,
        "MemoryBytes": described.resources.memory_bytes,
    }
    if described.resources.generic_resources:
        resources["GenericResources"] = described.resources.generic_resources
    return {
        "Hostname": described.hostname,
        "Platform": {
            "Architecture": described.platform.architecture,
            "OS": described.platform.os,
        },
        "Resources": resources,
        "Engine": engine,
        **out,
    }


def tls_json(tls_info: TLSInfo) -> Json:
    """Return the CA's root certificate and issuer as Docker's `TLSInfo` JSON."""
    return {
        "TrustRoot": tls_info.trust_root,
        "CertIssuerSubject": tls_info.issuer_subject,
        "CertIssuerPublicKey": tls_info.issuer_public_key,
    }
