"""Converts tasks into the JSON of `GET /tasks`. Pure."""

from collections.abc import Iterable, Mapping

import msgspec

from manager.api.engine.wire.envelope import Json, envelope, instant
from manager.api.engine.wire.networks import swarm_network_json
from manager.orchestration.tasks.slots import why_it_must_leave
from manager.state.serving import awaits_successor, shown_desired_state
from manager.state.view import View, ingress_of
from shoal.model.defaults import endpoint_of, ingress_ports
from shoal.model.ids import NetworkID
from shoal.model.objects import ContainerStatus, NetworkAttachment, Task
from shoal.model.states import NodeState, TaskState

TakenPorts = Mapping[tuple[str, int], str]
"""Published ports with conflicts on some nodes: (protocol, port) -> description."""


def taken_ports(view: View) -> TakenPorts:
    """Return the port conflicts of all ready nodes."""
    found: dict[tuple[str, int], list[str]] = {}
    for node in view.nodes():
        if node.taken_ports and node.state is NodeState.READY:
            name = node.name
            for taken in node.taken_ports:
                known = found.setdefault((taken.protocol, taken.port), [])
                known.append(f"not published on {name}: {taken}")
    return {key: "; ".join(sentences) for key, sentences in found.items()}


def task_json(view: View, task: Task, taken: TakenPorts) -> Json:
    """Return the task as JSON; `taken` is the result of `taken_ports` for the same view."""
    out = envelope(task)
    out["Labels"] = {}  # tasks have no labels; list filters use those of the service
    out["Spec"] = msgspec.structs.replace(task.spec, runtime="")  # shown in services only
    out["ServiceID"] = task.service_id
    slot = shown_slot(task)
    if slot:
        out["Slot"] = slot
    if task.node_id is not None:
        out["NodeID"] = task.node_id
    out["Status"] = _status(
        task, _why_stopping(view, task) or _not_published(view, task, taken)
    )
    out["DesiredState"] = shown_desired_state(view, task).api_name
    attachments = [*_ingress_attachment(view, task), *task.networks]
    if attachments:
        out["NetworksAttachments"] = [
            {
                "Network": _network(view, attachment.network_id),
                "Addresses": attachment.addresses,
            }
            for attachment in attachments
        ]
    if task.generic_resources:
        out["GenericResources"] = task.generic_resources
    if task.job_iteration is not None:
        out["JobIteration"] = {"Index": task.job_iteration}
    out["Volumes"] = None  # CSI volumes, which are not supported
    return out


def _ingress_attachment(view: View, task: Task) -> Iterable[NetworkAttachment]:
    """Yield the task's attachment to the ingress network, if it has an address there."""
    if task.ended or not task.status.addresses or task.node_id is None:
        return
    node, endpoint = view.node(task.node_id), endpoint_of(task.service_spec)
    if node is None or not node.subnet or not ingress_ports(endpoint.ports):
        return
    network, length = ingress_of(view), node.subnet.partition("/")[2]
    if network is not None:
        address = f"{task.status.addresses[0]}/{length}"
        yield NetworkAttachment(network_id=network.id, addresses=(address,))


def _network(view: View, identity: NetworkID) -> Json:
    """Return the network, or only its id if it was removed after the task ended."""
    found = view.network(identity)
    return swarm_network_json(found) if found is not None else {"ID": identity}


def shown_slot(task: Task) -> int:
    """Return the slot as Docker numbers it.

    Docker numbers the slots of a replicated job from 0, and omits a slot of 0. Clients'
    progress displays rely on this.
    """
    return task.slot - 1 if task.slot and task.job_iteration is not None else task.slot


def _not_published(view: View, task: Task, taken: TakenPorts) -> str:
    """Describe the port conflicts of a running task's service, or return ""."""
    service = view.service(task.service_id) if taken else None
    if service is None or task.status.state is not TaskState.RUNNING:
        return ""
    ports = ingress_ports(service.endpoint.ports)
    published = [(port.protocol, port.published_port) for port in ports]
    return "; ".join(taken[key] for key in published if key in taken)


def _why_stopping(view: View, task: Task) -> str:
    """Return why a task is stopping, for `Err`; Swarm gives no reason."""
    if awaits_successor(view, task):
        return why_it_must_leave(view, task) or ""
    return "" if task.wanted or task.ended else task.reason


def _status(task: Task, notice: str) -> Json:
    status = task.status
    out: Json = {
        "Timestamp": instant(status.timestamp),
        "State": status.state.api_name,
        "Message": status.message,
    }
    if error := status.err or notice:
        out["Err"] = error
    container = status.container if status.state >= TaskState.STARTING else None
    if container is None and task.ended and task.node_id is not None:
        # The task never had a container, but clients read this field of ended tasks.
        container = ContainerStatus()
    if container is not None:
        out["ContainerStatus"] = {
            "ContainerID": container.container_id,
            "PID": container.pid,
            "ExitCode": container.exit_code,
        }
    out["PortStatus"] = {"Ports": status.ports} if status.ports else {}
    return out
