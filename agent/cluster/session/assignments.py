"""Assignments on the agent's side: applies the differences that managers send. Pure.

The counterpart of `manager.dispatcher.assignments.builder`. Used by
`agent.cluster.session.manager_session`.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from shoal.model.assignment import Assignments, Difference, MeshPart, Payload

NOTHING = Assignments()


def merge(before: Assignments, difference: Difference, *, complete: bool) -> Assignments:
    """Apply a difference to the assignments; if `complete`, it replaces them all."""
    base = NOTHING if complete else before
    return Assignments(
        tasks=_merged(
            base.tasks, {t.id: t for t in difference.tasks}, difference.removed_tasks
        ),
        secrets=_merged(base.secrets, _by_id(difference.secrets), difference.removed_secrets),
        configs=_merged(base.configs, _by_id(difference.configs), difference.removed_configs),
        mesh=_merged_mesh(base.mesh, difference),
        ingress=difference.ingress if difference.ingress is not None else base.ingress,
        managers=difference.managers if difference.managers is not None else base.managers,
        role=difference.role if difference.role is not None else base.role,
        trust=difference.trust if difference.trust is not None else base.trust,
        volumes=difference.volumes if difference.volumes is not None else base.volumes,
        mesh_topology=difference.mesh_topology or base.mesh_topology,
        networks=_merged(
            base.networks,
            {network.id: network for network in difference.networks},
            difference.removed_networks,
        ),
        endpoints=_merged(
            base.endpoints,
            {endpoint.key: endpoint for endpoint in difference.endpoints},
            difference.removed_endpoints,
        ),
        services=_merged(
            base.services,
            {service.key: service for service in difference.services},
            difference.removed_services,
        ),
    )


def _merged_mesh(before: MeshPart, difference: Difference) -> MeshPart:
    if difference.mesh is not None:
        return difference.mesh
    if not difference.peers and not difference.removed_peers:
        return before
    peers = _merged(
        {peer.node_id: peer for peer in before.peers},
        {peer.node_id: peer for peer in difference.peers},
        difference.removed_peers,
    )
    return msgspec.structs.replace(before, peers=tuple(peers[node] for node in sorted(peers)))


def _by_id(payloads: Iterable[Payload]) -> dict[str, Payload]:
    return {payload.id: payload for payload in payloads}


def _merged[K, V](old: Mapping[K, V], new: Mapping[K, V], gone: Sequence[K]) -> Mapping[K, V]:
    if not new and not gone:
        return old  # the same object, so that comparing it later is cheap
    left = {**old, **new}
    for key in gone:
        left.pop(key, None)
    return left
