"""Refuses services whose replicated volumes the cluster cannot provide. Pure."""

from collections.abc import Iterator

from manager.orchestration.replication.groups import group_of
from manager.orchestration.replication.nodes import why_not_for_copies
from manager.orchestration.scheduler.replicated_volumes import exists
from manager.state.view import View
from shoal.model.formats.wording import first_names
from shoal.model.objects import Service
from shoal.model.replication.records import COPIES, ReplicatedVolume
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.spec_errors import failed_precondition, invalid
from shoal.model.volumes.copies_label import (
    initial_size,
    label_errors,
    labelled_volumes,
    labels_of,
    mount_obstacle,
    service_obstacle,
)
from shoal.model.volumes.local_volumes import volume_mounts

_NAMED = 5


def check_replicated_volumes(view: View, spec: ServiceSpec, present: Service | None) -> None:
    """Refuse only what is new in a spec, so that a stored service can always be changed."""
    stored = [s for s in (present.spec, present.previous_spec) if s] if present else []
    known = {error for before in stored for error in label_errors(before)}
    known.update(_use_errors(view, present.spec) if present else ())
    for error in (*label_errors(spec), *_use_errors(view, spec)):
        if error not in known:
            raise invalid("", error)
    asked = labelled_volumes(present.spec) if present else ()
    new = new_volumes(view, spec)
    added = [name for name in new if name not in asked]
    if added and (reason := _why_too_few_nodes(view, spec, new)):
        raise failed_precondition(f"volume {added[0]} cannot be replicated: {reason}")


def _use_errors(view: View, spec: ServiceSpec) -> Iterator[str]:
    """Yield why a service cannot mount a volume that is replicated, whatever its labels."""
    for mount in volume_mounts(spec):
        if view.keyed(ReplicatedVolume, mount.source) is not None and (
            reason := service_obstacle(spec) or mount_obstacle(mount)
        ):
            yield f"volume {mount.source} is replicated, but {reason}"


def new_volumes(view: View, spec: ServiceSpec) -> list[str]:
    """Return the replicated volumes that a spec creates: they are labelled, and on no node."""
    return [name for name in labelled_volumes(spec) if not exists(view, name)]


def _why_too_few_nodes(view: View, spec: ServiceSpec, new: list[str]) -> str:
    """Return why fewer than two nodes can hold the copies of a spec's new volumes, or ""."""
    mounts = volume_mounts(spec)
    sizes = {m.source: initial_size(labels_of(m)) for m in mounts if m.source in new}
    others = group_of(view, (mount.source for mount in mounts)).specs
    specs = [spec, *(other for other in others if other.name != spec.name)]
    by_reason: dict[str, list[str]] = {}
    for node in sorted(view.nodes(), key=lambda node: node.name):
        reason = why_not_for_copies(view, node, sizes, specs)
        by_reason.setdefault(reason, []).append(node.name)
    if len(able := by_reason.pop("", [])) >= COPIES:
        return ""
    if not by_reason:
        return (
            "it needs two nodes, and the cluster has one. Add a node with `shoal node add` as"
            " an admin"
        )
    details = [f"{first_names(names, _NAMED)}: {why}" for why, names in by_reason.items()]
    count = f"only {able[0]} can" if able else "none can"
    return (
        f"it needs two nodes that can hold a copy, and {count} ({'; '.join(details[:_NAMED])})"
    )
