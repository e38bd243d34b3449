"""Converts changes of cluster objects into events for `docker events`. Pure.

Nodes, services, secrets and configs have `create`, `update` and `remove` events; networks have
no `update`. Node and service updates carry old and new values. Tasks have an event per state
change; Docker has none, so clients must opt in.
"""

from collections.abc import Mapping

import msgspec

from manager.api.engine.wire.nodes import reachability
from shoal.model.changes import Event
from shoal.model.objects import Config, Network, Node, Secret, Service, StoredObject, Task
from shoal.model.replication.history import NodeHistories

TASK = "task"
_TYPES: dict[type, str] = {
    Node: "node",
    Service: "service",
    Network: "network",
    Secret: "secret",
    Config: "config",
}


class EventMessage(msgspec.Struct, frozen=True, kw_only=True):
    """An event in Docker's terms, without its time."""

    kind: str
    action: str
    actor: str
    attributes: Mapping[str, str]


def event_message(event: Event) -> EventMessage | None:
    """Return the event for a change, or None if users get no event for it."""
    stored = event.object
    if isinstance(stored, Task):
        return _task_message(event, stored)
    if isinstance(stored, NodeHistories):
        return _snapshot_message(event, stored)
    kind = _TYPES.get(type(stored))
    if kind is None:
        return None
    attributes = {"name": _name(stored)}
    if isinstance(stored, Network):
        return _network_message(event, stored)
    if event.before is None:
        action = "create"
    elif event.after is None:
        action = "remove"
    else:
        action = "update"
        differences = _differences(event.before, event.after)
        if differences is None:
            return None
        attributes |= differences
    return EventMessage(kind=kind, action=action, actor=stored.id, attributes=attributes)


def _task_message(event: Event, task: Task) -> EventMessage | None:
    """Return `create`, `remove`, or the task's new state as an event.

    Tasks that represent a standalone container on a cluster network have no events, because the
    agent sends the container's own.
    """
    if task.attached is not None:
        return None
    if event.before is None:
        action = "create"
    elif event.after is None:
        action = "remove"
    elif isinstance(event.before, Task) and event.before.status.state is task.status.state:
        return None
    else:
        action = task.status.state.api_name
    attributes = {
        "name": task.name,
        "service.id": task.service_id,
        "service.name": task.service_spec.name,
        "node.id": task.node_id or "",
        "desired": task.desired_state.api_name,
        "error": task.status.err,
    }
    given = {name: value for name, value in attributes.items() if value}
    return EventMessage(kind=TASK, action=action, actor=task.id, attributes=given)


def _snapshot_message(event: Event, histories: NodeHistories) -> EventMessage | None:
    """Return a node's `update` when its replicated volumes turn out to be from a snapshot."""
    before, after = (
        {copy.name for copy in known.copies if copy.is_older}
        if isinstance(known, NodeHistories)
        else set()
        for known in (event.before, event.after)
    )
    if not (names := sorted(after - before)):
        return None
    node, attributes = histories.id.partition("/")[2], {"returned-to-snapshot": " ".join(names)}
    return EventMessage(kind="node", action="update", actor=node, attributes=attributes)


def _network_message(event: Event, network: Network) -> EventMessage | None:
    """Return a network's `create` or `remove` event; pending removal counts as removed."""
    attributes = {"name": network.name, "type": network.spec.driver}
    was_there = isinstance(event.before, Network) and not event.before.pending_delete
    is_there = isinstance(event.after, Network) and not event.after.pending_delete
    if was_there is is_there:
        return None
    action = "create" if is_there else "remove"
    return EventMessage(kind="network", action=action, actor=network.id, attributes=attributes)


def _name(stored: StoredObject) -> str:
    match stored:
        case Service():
            return stored.spec.name
        case Node():
            return stored.hostname
        case Network() | Secret() | Config():
            return stored.name
        case _:
            return ""


def _differences(before: StoredObject, after: StoredObject) -> dict[str, str] | None:
    """Return old and new values of changed fields; None if no change is user-visible."""
    if isinstance(before, Service) and isinstance(after, Service):
        changes = _changed(_service_facts(before), _service_facts(after))
        return changes if changes or before.spec != after.spec else None
    if isinstance(before, Node) and isinstance(after, Node):
        changes = _changed(_node_facts(before), _node_facts(after))
        return changes if changes or before.spec != after.spec else None
    return {}


def _changed(before: Mapping[str, str], after: Mapping[str, str]) -> dict[str, str]:
    changes = {}
    for name, new in after.items():
        old = before[name]
        if old != new:
            if old:
                changes[f"{name}.old"] = old
            if new:
                changes[f"{name}.new"] = new
    return changes


def _service_facts(service: Service) -> dict[str, str]:
    spec = service.spec
    container = spec.task_template.container_spec
    replicated = spec.mode.replicated
    replicas = replicated.replicas if replicated is not None else None
    status = service.update_status
    return {
        "image": container.image if container is not None else "",
        "replicas": "" if replicas is None else str(replicas),
        "updatestate": status.state.value if status is not None else "",
    }


def _node_facts(node: Node) -> dict[str, str]:
    return {
        "state": node.state.value,
        "availability": node.spec.availability,
        "role": node.role.value,
        "reachability": reachability(node).value if node.manager is not None else "",
    }
