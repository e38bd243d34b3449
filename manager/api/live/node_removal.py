"""Removes nodes if the request consents to what the cluster loses with them at that moment."""

import asyncio
from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from manager.api.backend import Backend
from manager.api.live.drain_forecast import drain_forecast
from manager.api.live.node_inventory import read_inventory
from manager.api.live.removal_risks import removal_risks
from manager.api.query_consent import require_query_consent, with_ids
from manager.apps.plan.container_data import node_data_risks
from manager.cluster_objects.lookup import find_node
from manager.state.view import View
from manager.store.tables import tables_of
from shoal.common.engine_http.call import Call
from shoal.model.api.hosts import HostForecast
from shoal.model.apps.risks import RiskyChange
from shoal.model.errors import Unavailable
from shoal.model.objects import Node
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.states import Availability, NodeState
from shoal.model.volumes.locations import VolumeClaim


def leaving_nodes(view: View, call: Call) -> list[Node]:
    """Return the node of the path, and those of `also`."""
    named = (find_node(view, name) for name in (call.parts["id"], *call.texts("also")))
    return list({node.id: node for node in named}.values())


async def forecast_removal(backend: Backend, nodes: Sequence[Node]) -> tuple[RiskyChange, ...]:
    """Return the risks of draining these nodes, and of removing them."""
    return with_ids(backend.operations, await _risks(backend, nodes, nodes))


async def require_removal_consent(
    backend: Backend, call: Call, nodes: Sequence[Node]
) -> Callable[[], None]:
    """Raise unless the query accepts the removal's risks. Return a check for the write.

    Asking the nodes takes time. The check refuses the write if data has come meanwhile.
    """
    view = backend.operations.memory
    known = _data_on(view, nodes)
    undrained = [
        node
        for node in nodes
        if node.spec.availability != Availability.DRAIN or node.state is not NodeState.READY
    ]
    require_query_consent(backend.operations, call, await _risks(backend, nodes, undrained))

    def check() -> None:
        if new := _data_on(view, nodes) - known:
            raise Unavailable(
                f"no node was removed, because volume {min(new)[0]} has just changed its place:"
                " try again",
                retry_after=1.0,
            )

    return check


async def _risks(
    backend: Backend, nodes: Sequence[Node], undrained: Iterable[Node]
) -> tuple[RiskyChange, ...]:
    view = backend.operations.memory
    drains = {node.id: await _drain(backend, node) for node in undrained}
    volumes = await read_inventory(view, backend.agents, "volumes", of_silent_nodes=True)
    return tuple(dict.fromkeys(removal_risks(view, nodes, drains, volumes)))


async def _drain(backend: Backend, node: Node) -> HostForecast:
    view, now = backend.operations.memory, backend.clock.now()
    today = await asyncio.to_thread(tables_of, view.objects())
    found = await asyncio.to_thread(drain_forecast, today, node, now, backend.operations.ids)
    lost = await node_data_risks(view, node.id, backend.ask_agent)
    return replace(found, risks=(*found.risks, *lost))


def _data_on(view: View, nodes: Sequence[Node]) -> set[tuple[str, bool]]:
    """Return the volumes in use on these nodes, and whether no other node has their data."""
    ids = {node.id for node in nodes}
    plain = {(c.volume, True) for c in view.all_keyed(VolumeClaim) if c.node_id in ids}
    return plain | {
        (volume.name, ids.issuperset(volume.record.current))
        for volume in view.all_keyed(ReplicatedVolume)
        if not ids.isdisjoint(volume.record.current)
    }
