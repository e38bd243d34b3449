"""The writes that store what a node reports about itself. Pure."""

from collections.abc import Sequence

from manager.dispatcher.copy_histories import updated_histories
from manager.state.view import View, mesh_of
from manager.store.codec import RoutesRecord, encode
from manager.store.keys import describe_key, object_key, routes_key
from manager.store.kv import Put
from shoal.model.formats.addresses import is_subnet
from shoal.model.ids import NodeID
from shoal.model.mesh import MeshReport, NodeMeshReport
from shoal.model.objects import KeyedObject, NodeReport
from shoal.model.replication.history import NodeHistories
from shoal.model.replication.reports import NodeReplication
from shoal.model.shutdowns import MachineReport, NodeMachine
from shoal.model.validate.mesh import usable_report
from shoal.model.volumes.locations import (
    HostVolumes,
    NodeVolumeDetails,
    NodeVolumes,
    VolumeReport,
)
from shoal.model.volumes.written_volumes import NodeWrittenVolumes


def report_writes(  # noqa: PLR0913 - the parts of one message
    view: View,
    node: NodeID,
    session: str,
    report: NodeReport,
    routes: Sequence[str],
    volumes: HostVolumes | None,
    mesh: MeshReport | None,
    machine: MachineReport | None,
) -> list[Put]:
    return [
        *_description_writes(node, report, routes, volumes),
        *_mesh_writes(view, node, mesh),
        *_replication_writes(view, node, volumes),
        *_history_writes(view, node, volumes),
        *_machine_writes(node, session, machine),
    ]


def _description_writes(
    node: NodeID, report: NodeReport, routes: Sequence[str], volumes: HostVolumes | None
) -> list[Put]:
    """Return the writes that store a node's description, routes and volumes."""
    known = RoutesRecord(routes=tuple(filter(is_subnet, routes)))
    writes = [
        Put(describe_key(node).encode(), encode(report)),
        Put(routes_key(node).encode(), encode(known)),
    ]
    if volumes is not None:
        names = VolumeReport(local=volumes.local, other=volumes.other)
        record = NodeVolumes(id=NodeVolumes.id_for(node), report=names)
        details = NodeVolumeDetails(id=NodeVolumeDetails.id_for(node), details=volumes.details)
        writes += _put(record), _put(details)
    if volumes is not None and volumes.written:  # what an earlier report says stays true
        written = NodeWrittenVolumes(id=NodeWrittenVolumes.id_for(node), names=volumes.written)
        writes.append(_put(written))
    return writes


def _mesh_writes(view: View, node: NodeID, report: MeshReport | None) -> list[Put]:
    """Return the write of a node's own mesh report, validated and limited in size."""
    if report is None or (settings := mesh_of(view)) is None:
        return []
    usable = usable_report(report, settings.subnet)
    record = NodeMeshReport(id=NodeMeshReport.id_for(node), report=usable)
    return [_put(record)]


def _replication_writes(view: View, node: NodeID, volumes: HostVolumes | None) -> list[Put]:
    """Return the write of a node's replication report."""
    if volumes is None or (report := volumes.replication) is None:
        return []
    cluster = view.cluster()
    incarnation = cluster.incarnation if cluster is not None else 0
    record = NodeReplication(
        id=NodeReplication.id_for(node), report=report, incarnation=incarnation
    )
    return [_put(record)]


def _history_writes(view: View, node: NodeID, volumes: HostVolumes | None) -> list[Put]:
    """Return the write that remembers the age of a node's copies, if it has or had any."""
    known = view.keyed(NodeHistories, node)
    if volumes is None or volumes.replication is None or not (known or volumes.histories):
        return []
    known = known or NodeHistories(id=NodeHistories.id_for(node))
    return [_put(updated_histories(known, volumes.replication, volumes.histories))]


def _machine_writes(node: NodeID, session: str, report: MachineReport | None) -> list[Put]:
    """Return the write of a node's machine report."""
    if report is None:
        return []
    session = session if report.is_shutting_down else ""
    record = NodeMachine(id=NodeMachine.id_for(node), report=report, session=session)
    return [_put(record)]


def _put(record: KeyedObject) -> Put:
    return Put(object_key(record).encode(), encode(record))
