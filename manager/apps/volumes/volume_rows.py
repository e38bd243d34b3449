"""Says where each volume of an app is, for plans and for the progress of a deploy. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from manager.orchestration.scheduler.outdated_copies import outdated_copies
from manager.orchestration.scheduler.replicated_volumes import hostname_of
from manager.orchestration.scheduler.volume_claims import (
    is_abandoned,
    report_of,
    shared_plugins,
)
from manager.orchestration.scheduler.volume_holds import mounted_volumes
from manager.state.view import View
from manager.state.writer_handover import has_started
from shoal.model.api.apps.deploys import PlannedVolume, Progress
from shoal.model.apps.files.project_binds import bind_path
from shoal.model.apps.versions import short_name
from shoal.model.container import Mount
from shoal.model.formats.wording import first_names
from shoal.model.ids import NodeID
from shoal.model.objects import Service
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.services.task_context import context_of
from shoal.model.services.template import expand, is_per_task
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import (
    is_on_local_disk,
    local_volumes,
    volume_mounts,
    volumes_of_slot,
)
from shoal.model.volumes.locations import NodeVolumes, VolumeClaim, claim_name

_NAMED = 3


class _Use(NamedTuple):
    """A mount of a volume; `node` is None if no task with a node has it."""

    service: Service
    mount: Mount
    node: NodeID | None
    has_started: bool = False


class VolumeRows:
    """Compares a later state of the cluster with the volumes that `before` has."""

    def __init__(self, before: View, specs: Sequence[ServiceSpec]) -> None:
        self._services = tuple(spec.name for spec in specs)
        self._mounted = set(_uses(before, self._services))
        has_volumes = self._mounted or any(volume_mounts(spec) for spec in specs)
        self._places = _places(before) if has_volumes else {}  # which reads every task
        self._claims = [c for n in self._services for c in before.all_keyed(VolumeClaim, n)]

    def planned(self, later: View, external: Iterable[str] = ()) -> tuple[PlannedVolume, ...]:
        """Return a row for each volume of the services, sorted by name."""
        external = frozenset(external)
        return tuple(
            self._row(later, name, uses, is_external=uses[0].mount.source in external)
            for name, uses in sorted(_uses(later, self._services).items())
        )

    def progress(self, later: View) -> Iterator[Progress]:
        """Yield a line for each volume that tasks have created, or use for the first time."""
        for name, uses in sorted(_uses(later, self._services).items()):
            if started := [use for use in uses if use.has_started]:
                row = self._row(later, name, started, is_external=False)
                is_new = row.action == "create"
                if (is_new and row.nodes) or name not in self._mounted:
                    state = "Created" if is_new else "Exists"
                    yield Progress(
                        kind="volume", name=name, state=state, detail=row.details, done=True
                    )

    def _known_nodes(self, later: View, name: str) -> frozenset[NodeID]:
        """Return the nodes that had a volume, or to which a move or restore has brought it."""
        nodes = set(self._places.get(name, ()))
        for old in [c for c in self._claims if c.volume == name and c.node_id in nodes]:
            new = later.keyed(VolumeClaim, claim_name(old.service, old.slot, name))
            service = later.service_named(old.service)
            if new is None or service is None or new.node_id == old.node_id:
                continue
            if not is_abandoned(later, service.spec, old.node_id, old.hostname):
                nodes = nodes - {old.node_id} | {new.node_id}
        return frozenset(nodes)

    def _row(
        self, view: View, name: str, uses: list[_Use], *, is_external: bool
    ) -> PlannedVolume:
        mount, known = uses[0].mount, self._known_nodes(view, name)
        used = {use.node for use in uses if use.node is not None}
        is_shared = shared_plugins(view)
        is_pinned = any(mount.source in local_volumes(u.service.spec, is_shared) for u in uses)
        nodes: list[str] = []
        if (replicated := view.keyed(ReplicatedVolume, name)) is not None:
            record, is_new = replicated.record, not known
            nodes = [hostname_of(view, replicated, record.primary)]
            where = f"on {nodes[0]}, replicated"
            if not is_new and record.secondary is not None:
                where += f" to {hostname_of(view, replicated, record.secondary)}"
        elif not is_pinned:
            is_new, where = not (known or is_external), _unpinned(mount)
        else:
            is_new = bool(used - known) or not (known or is_external)
            nodes = _names(view, used or known)
            where = _pinned(view, used, known)
        path = bind_path(mount)
        details = [where, *([f"from {path}"] if path else []), *["external"] * is_external]
        return PlannedVolume(
            name=name,
            action="create" if is_new else "keep",
            nodes=tuple(nodes),
            services=tuple(sorted({short_name(use.service.spec) for use in uses})),
            path=path,
            details="; ".join(details),
        )


def _pinned(view: View, used: set[NodeID], known: frozenset[NodeID]) -> str:
    def listed(nodes: Iterable[NodeID]) -> str:
        return first_names(_names(view, nodes), _NAMED)

    if not (nodes := used or known):
        return "on the node of its first task"
    text = f"on {listed(nodes)}" if len(nodes) == 1 else f"a separate one on {listed(nodes)}"
    if used & known and used - known:
        text += f"; new on {listed(used - known)}"
    elif known and used - known:
        text += f"; it does not get the data on {listed(known)}"
    return text


def _unpinned(mount: Mount) -> str:
    driver = mount.volume_options.driver_config if mount.volume_options else None
    if driver is not None and not is_on_local_disk(driver.name, driver.options):
        return f"not on a node's disk ({driver.options.get('type') or driver.name})"
    if driver is not None and driver.name not in ("", "local"):
        return f"provided by {driver.name}"
    if is_per_task(mount.source):
        return "a new one for each task"
    return "not pinned: a separate one on each node that runs a task"


def _names(view: View, nodes: Iterable[NodeID]) -> list[str]:
    return sorted(
        node.name if (node := view.node(identity)) else "a removed node" for identity in nodes
    )


def _uses(view: View, services: Iterable[str]) -> dict[str, list[_Use]]:
    """Return the mounts of the services' tasks, by the name of the volume."""
    uses = defaultdict[str, list[_Use]](list)
    for service in filter(None, map(view.service_named, services)):
        wanted = [task for task in view.tasks_of_service(service.id) if task.wanted]
        tasks = [(t, node) for t in wanted if t.node_id and (node := view.node(t.node_id))]
        waiting = {task.slot for task in wanted if task.slot and task.node_id is None}
        for mount in volume_mounts(service.spec):
            found = [
                (expand(mount.source, context_of(task, node)), node.id, has_started(task))
                for task, node in tasks
                if not is_per_task(mount.source)
                and any(m.source == mount.source for m in volume_mounts(task.service_spec))
            ]
            for name, node_id, started in found:
                uses[name].append(_Use(service, mount, node_id, started))
            names = _names_in_slots(service, mount, waiting)
            for name in names if names or found else [mount.source]:
                uses[name].append(_Use(service, mount, None))
    return uses


def _names_in_slots(service: Service, mount: Mount, slots: Iterable[int]) -> list[str]:
    """Return the names that a mount's volume has in these slots, on whichever node."""
    return [
        name
        for slot in slots
        for name, source in volumes_of_slot(service, slot, lambda _: True).items()
        if source == mount.source and "{{" not in name
    ]


def _places(view: View) -> dict[str, frozenset[NodeID]]:
    """Return the nodes that have each volume, including those that have yet to report it."""
    places = defaultdict[str, set[NodeID]](set)
    for node in view.nodes():
        report = report_of(view, node.id)
        for name in (*report.local, *report.other):
            places[name].add(node.id)
    for claim in view.all_keyed(VolumeClaim):
        reported = view.keyed(NodeVolumes, claim.node_id)
        if reported is None or not reported.report.lacks(claim.volume):
            places[claim.volume].add(claim.node_id)
    for task in view.tasks():
        if task.node_id is not None and not task.ended and has_started(task):
            for name in mounted_volumes(view, task, task.node_id):
                places[name].add(task.node_id)
    for node_id, name in outdated_copies(view):
        places[name].discard(node_id)
    for volume in view.all_keyed(ReplicatedVolume):
        places[volume.name] = {volume.record.primary}
    return {name: frozenset(nodes) for name, nodes in places.items()}
