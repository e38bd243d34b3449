"""Wake rules for rebalancing."""

from collections.abc import Iterable

from manager.orchestration.control_loop.service_rules import (
    all_services,
    node_changed,
    service_or_tasks,
)
from manager.orchestration.control_loop.wake_rules import on_change_of
from manager.state.view import View
from shoal.model.apps.placement import AppPlacement
from shoal.model.apps.port_addresses import PortAddresses
from shoal.model.changes import Event
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.rollouts import AppRollout
from shoal.model.services.rebalancing import RebalancedServices, TaskMoves
from shoal.model.shutdowns import NodeShutdown
from shoal.model.volumes.locations import NodeVolumeDetails

_OF_APPS = (RebalancedServices, AppRollout, AppPlacement, PortAddresses)


@on_change_of(Node, NodeShutdown, NodeVolumeDetails, TaskMoves, *_OF_APPS)
def _room_to_move(event: Event, view: View) -> Iterable[str]:
    """Wake the services whose tasks the change may let move."""
    changed, owner = event.object, event.object.id.partition("/")[2]
    if isinstance(changed, TaskMoves):
        return (owner,)
    if isinstance(changed, NodeShutdown):
        return all_services(view)
    if isinstance(changed, Node):
        return all_services(view) if node_changed(event) else ()
    if isinstance(changed, NodeVolumeDetails):
        return {t.service_id: None for t in view.tasks_of_node(NodeID(owner)) if t.service_id}
    return [service.id for service in view.services_of_app(owner)]


rebalanced = service_or_tasks | _room_to_move
