"""Whether the replicated volumes have converged: two equal copies, in use, and nothing else."""

from collections.abc import Iterator, Mapping

from manager.state.view import is_confirmed
from shoal.model.ids import NodeID
from shoal.model.replication.records import DiscardedCopy, ReplicatedVolume, VolumeRecord
from shoal.model.replication.reports import NodeReplication
from shoal.model.replication.requests import VolumeRequest
from tests.simulation.replication.acknowledgements import Acknowledgements
from tests.simulation.replication.nodes import ReplicatingHost
from tests.simulation.truth import Truth

WRITES_EVERY = 10.0
"""The seconds within which a writer that is not held up has a write acknowledged."""

Hosts = Mapping[NodeID, ReplicatingHost]


def reasons_not_at_rest(truth: Truth, hosts: Hosts, writes: Acknowledgements) -> Iterator[str]:
    view = truth.view
    for volume in view.all_keyed(ReplicatedVolume):
        record = volume.record
        if not is_confirmed(view, volume):
            yield f"the record of {record.name} is unconfirmed"
        elif not record.is_usable or not record.is_redundant:
            yield f"{record.name} is {record.phase}, and current on {record.current}"
        else:
            yield from _copies(truth, hosts, record)
    for service in view.services():
        container = service.spec.task_template.container_spec
        for mount in container.mounts if container is not None else ():
            if writes.last_at.get(mount.source, -WRITES_EVERY) < truth.now() - WRITES_EVERY:
                yield f"no write to {mount.source} is acknowledged"
    for request in view.all_keyed(VolumeRequest):
        if not request.error:
            yield f"{request.action} of {request.name} is not done"
    for discarded in view.all_keyed(DiscardedCopy):
        yield f"{discarded.node_id} has not discarded {discarded.discard.name}"
    yield from _left_behind(truth, hosts)


def _copies(truth: Truth, hosts: Hosts, record: VolumeRecord) -> Iterator[str]:
    states = {node: hosts[node].data_path.copy(record.uid).state for node in record.copies}
    primary, secondary = states[record.primary], states[record.secondary or record.primary]
    if primary.usage is None or primary.link is None or primary.link != secondary.server:
        yield f"{record.name} is not mounted and linked: {states}"
    elif min(primary.reserved, secondary.reserved) < primary.usage.size:
        yield f"a copy of {record.name} has not reserved its space"
    for node in record.copies:
        stored = truth.view.keyed(NodeReplication, node)
        copy = stored.report.copy_of(record.uid) if stored and stored.report else None
        if copy is None or copy.record != record or copy.request or copy.error:
            yield f"{node} reports {copy}"
        if record.name in hosts[node].engine.originals:
            yield f"{node} keeps the original directory of {record.name}"


def _left_behind(truth: Truth, hosts: Hosts) -> Iterator[str]:
    records = [volume.record for volume in truth.view.all_keyed(ReplicatedVolume)]
    for node, host in hosts.items():
        own = {record.uid: record.name for record in records if node in record.copies}
        if strays := [uid for uid in host.data_path.disk.images if uid not in own]:
            yield f"{node} keeps images of no copy: {strays}"
        if names := [name for name in host.engine.held() if name not in own.values()]:
            yield f"{node} holds the names {names}"
