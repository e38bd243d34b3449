"""Tells users where a spec's labels and its volumes differ, and what prevents a failover."""

from collections.abc import Iterator, Mapping, Sequence, Set
from shlex import quote

from manager.cluster_objects.service_checks.replicated_volumes import new_volumes
from manager.orchestration.scheduler.replicated_volumes import exists
from manager.orchestration.scheduler.volume_claims import meets_constraints, shared_plugins
from manager.state.view import View, adopted_volumes
from manager.volumes.replication.requests import pending_request, plain_nodes, services_with
from shoal.model.replication.records import COPIES, ReplicatedVolume
from shoal.model.shoal_labels import COPIES as COPIES_LABEL
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.copies_label import labelled_volumes, labels_of, wants_copies
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.local_volumes import local_volumes, volume_mounts


def app_notices(
    view: View, changes: Sequence[tuple[ServiceSpec | None, ServiceSpec | None]]
) -> list[str]:
    """Return the notices of a plan, given each service's spec before and after it."""
    specs = [(before, after) for before, after in changes if after is not None]
    labelled = {name for _, spec in specs for name in labelled_volumes(spec)}
    new = {name for _, spec in specs for name in new_volumes(view, spec)}
    notices = [f"volume {name} is new, and gets a copy on two nodes" for name in sorted(new)]
    for before, spec in specs:
        notices += replication_notices(view, before, spec, labelled)
    return list(dict.fromkeys(notices))


def replication_notices(
    view: View, before: ServiceSpec | None, spec: ServiceSpec, of_app: Set[str] = frozenset()
) -> Iterator[str]:
    """Yield the notices for a service that is created, updated, rolled back or kept.

    `of_app`: the volumes that the other services of the same plan label.
    """
    labelled = {*labelled_volumes(spec), *of_app}
    earlier = labelled_volumes(before) if before is not None else ()
    for mount in volume_mounts(spec):
        name = mount.source
        if name in labelled or name in earlier or COPIES_LABEL in labels_of(mount):
            wanted = {COPIES_LABEL: "2" if name in labelled else "1"}
            yield from filter(None, [copies_difference(view, name, wanted)])
    new = {name for name in labelled if not exists(view, name)}
    yield from failover_obstacles(view, spec, also=new)


def copies_difference(view: View, name: str, labels: Mapping[str, str]) -> str:
    """Say how an existing volume differs from its label `shoal.volumes.copies`; or ""."""
    if COPIES_LABEL not in labels or pending_request(view, name):
        return ""
    is_replicated = view.keyed(ReplicatedVolume, name) is not None
    if is_replicated and not wants_copies(labels):
        return (
            f"volume {name} stays replicated, because a label never converts a volume: to make"
            f" it a plain volume, run `shoal volume replicate {quote(name)} --off` as an admin"
        )
    if wants_copies(labels) and not is_replicated and exists(view, name):
        hosts = ", ".join(sorted(node.name for node in plain_nodes(view, name))) or "a node"
        return (
            f"volume {name} exists on {hosts} and is not replicated, because a label never"
            f" converts a volume: to convert it, run `shoal volume replicate {quote(name)}` as"
            " an admin"
        )
    return ""


def failover_obstacles(view: View, spec: ServiceSpec, *, also: Set[str]) -> Iterator[str]:
    """Yield why a service with a replicated volume would not survive the loss of its node.

    `also`: volumes that are about to be replicated.
    """
    names = [m.source for m in volume_mounts(spec) if _is_replicated(view, m.source, also)]
    if not names:
        return
    for what, advice in _local_data(view, spec, also):
        yield (
            f"service {spec.name} also has {what}, which is not replicated and does not follow"
            f" it to another node: {advice}"
        )
    specs = [spec, *(s.spec for s in services_with(view, names) if s.spec.name != spec.name)]
    allowed = [n for n in view.nodes() if all(meets_constraints(spec, n) for spec in specs)]
    if len(allowed) < COPIES and not all(meets_constraints(spec, n) for n in view.nodes()):
        yield (
            f"the constraints of service {spec.name} leave fewer than two nodes for volume"
            f" {names[0]}, so it cannot fail over: allow a second node"
        )


def _local_data(view: View, spec: ServiceSpec, also: Set[str]) -> Iterator[tuple[str, str]]:
    """Yield each place where a service keeps data on one node alone, with advice."""
    for name in local_volumes(spec, shared_plugins(view)):
        if not _is_replicated(view, name, also):
            yield f"the volume {name}", _how_to_replicate(view, name)
    to_volume = "keep that data in a replicated volume"
    adopted = adopted_volumes(view, view.service_named(spec.name))
    for path in adopted.names if adopted is not None else ():
        yield f"an anonymous volume at {path}", f"if its data matters, {to_volume}"
    for storage in data_mounts(spec).values():
        if storage.type == "bind":
            yield f"the {storage.description}", to_volume


def _how_to_replicate(view: View, name: str) -> str:
    if "{{" in name:
        return "give it a fixed name, and replicate it"
    if exists(view, name):
        return f"to convert it, run `shoal volume replicate {quote(name)}` as an admin"
    return f"give it the label {COPIES_LABEL}=2 too"


def _is_replicated(view: View, name: str, also: Set[str]) -> bool:
    return name in also or view.keyed(ReplicatedVolume, name) is not None
