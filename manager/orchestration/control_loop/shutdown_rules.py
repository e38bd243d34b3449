"""Wake rules for the deciders of nodes that shut down."""

from collections.abc import Iterable

from manager.orchestration.control_loop.service_rules import node_changed, task_changed
from manager.orchestration.control_loop.wake_rules import on_change_of
from manager.state.view import View
from shoal.model.apps.versions import AppVersion
from shoal.model.changes import Event
from shoal.model.objects import Node, Service, Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.replication.reports import NodeReplication
from shoal.model.shutdowns import NodeMachine, NodeShutdown


def nodes_with_record(view: View) -> list[str]:
    return [_node_id(record.id) for record in view.all_keyed(NodeShutdown)]


@on_change_of(Node, NodeMachine, NodeShutdown)
def machine(event: Event, view: View) -> Iterable[str]:
    """Wake a node that has a record, or reports a shutdown."""
    node = _node_id(event.object.id)
    reported = view.keyed(NodeMachine, node)
    has_reported = reported is not None and bool(reported.session)
    return (node,) if has_reported or view.keyed(NodeShutdown, node) is not None else ()


@on_change_of(
    NodeShutdown,
    NodeMachine,
    Node,
    Service,
    Task,
    ReplicatedVolume,
    NodeReplication,
    AppVersion,
)
def progress(event: Event, view: View) -> Iterable[str]:
    """Wake all nodes that shut down: there are few, and each depends on the others' tasks."""
    match event.before, event.object:
        case _, NodeShutdown() as record:
            return (_node_id(record.id), *nodes_with_record(view))
        case Task() as old, Task() as new if not task_changed(event):
            is_relevant = old.status.err != new.status.err or old.node_id != new.node_id
        case Node() as before, Node() as after if not node_changed(event):
            is_relevant = before.session != after.session
        case _:
            is_relevant = True
    return nodes_with_record(view) if is_relevant else ()


def _node_id(key: str) -> str:
    return key.rpartition("/")[2]
