"""Looks up the host paths that pin a service to a node, and explains the pin. Pure."""

from collections.abc import Sequence
from functools import partial

from manager.orchestration.scheduler.volume_claims import is_abandoned
from manager.orchestration.scheduler.volume_nodes import node_of_copy
from manager.state.service_steps import (
    CONSTRAINTS,
    LABELS,
    AdviceStep,
    ServiceSteps,
    addition,
    removal,
)
from manager.state.view import View
from manager.state.writer_handover import has_started
from shoal.model.apps.lifecycle import origin_name
from shoal.model.apps.placement import AppPlacement, PathRule, PathUse
from shoal.model.apps.versions import app_of
from shoal.model.defaults import is_global
from shoal.model.host_paths import host_paths
from shoal.model.ids import NodeID
from shoal.model.shoal_labels import ABANDON_VOLUMES, PIN_VOLUMES, abandoned_hosts, is_on
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import NodeState
from shoal.model.stored_causes import NO_ROOM, StoredCause, Why
from shoal.model.volumes.local_volumes import local_volumes


def placement_of(view: View, spec: ServiceSpec) -> AppPlacement | None:
    """Return the app's `AppPlacement`; None unless deployed by `shoal deploy`."""
    app = app_of(spec.labels)
    record = view.keyed(AppPlacement, app) if app else None
    return record if record is not None and not record.is_removed else None


def path_rules(view: View, spec: ServiceSpec) -> list[PathRule]:
    """Return the placement rules for the host paths that a spec mounts."""
    record = placement_of(view, spec)
    name = origin_name(spec.labels) or spec.name
    rules = record.paths.get(name, ()) if record is not None else ()
    used = host_paths(spec) if rules else {}
    return [rule for rule in rules if rule.path in used]


def pinned_node(view: View, spec: ServiceSpec, rule: PathRule) -> NodeID | None:
    """Return the node to which a rule pins a service; `spec` has its current labels.

    A removed host that rejoins under the same name gets its tasks back.
    """
    if rule.use is not PathUse.PINNED or is_global(spec):
        return None
    for identity, hostname in rule.nodes.items():
        node = node_of_copy(view, identity, hostname)
        current = node.id if node is not None else identity
        is_pinned = is_on(spec.labels, PIN_VOLUMES, default=True)
        if is_pinned and not is_abandoned(view, spec, current, hostname):
            return current
    return None


def pins_of(view: View, spec: ServiceSpec) -> list[PathRule]:
    """Return the rules that pin a service to a node."""
    return [rule for rule in path_rules(view, spec) if pinned_node(view, spec, rule)]


def written_paths(view: View, spec: ServiceSpec) -> set[str]:
    """Return the pinned paths that this spec writes to, even on an abandoned node."""
    pinned = [rule.path for rule in path_rules(view, spec) if rule.use is PathUse.PINNED]
    return {path for path in pinned if host_paths(spec)[path].is_writable}


def leave_step(
    view: View, spec: ServiceSpec, rule: PathRule, target: str = "NODE"
) -> AdviceStep:
    """Return the step that moves a pinned service to another node."""
    identity, hostname = next(iter(rule.nodes.items()))
    # The label is a list, so it cannot hold a name with a space or a comma.
    entry = hostname if len(hostname.replace(",", " ").split()) == 1 else identity
    label = ",".join(sorted({*abandoned_hosts(spec.labels), entry}))
    placement = spec.task_template.placement
    old = [
        constraint
        for constraint in (placement.constraints if placement is not None else ())
        if constraint.replace(" ", "").lower().startswith(("node.hostname==", "node.id=="))
    ]
    new, abandon = f"node.hostname=={target}", f"{ABANDON_VOLUMES}={label}"
    flags = [flag for constraint in old for flag in ("--constraint-rm", constraint)]
    return ServiceSteps(view, spec).change(
        [*flags, "--constraint-add", new, "--label-add", abandon],
        *(removal(CONSTRAINTS, constraint) for constraint in old),
        addition(CONSTRAINTS, new),
        addition(LABELS, abandon),
    )


def _is_new(view: View, spec: ServiceSpec) -> bool:
    service = view.service_named(spec.name)
    tasks = view.tasks_of_service(service.id) if service is not None else ()
    return not any(map(has_started, tasks))


def why_pinned(
    view: View, spec: ServiceSpec, pins: Sequence[PathRule], refusal: StoredCause
) -> StoredCause:
    """Explain why a task waits for its pinned node, and how to run it elsewhere."""
    identity, hostname = next(iter(pins[0].nodes.items()))
    node = node_of_copy(view, identity, hostname)
    paths = ", ".join(rule.path for rule in pins)
    waits = partial(Why.WAITS_FOR_PATH, paths, refusals=((hostname, refusal),))
    lacks_room = refusal.find(*NO_ROOM, Why.PORT_IN_USE)
    if lacks_room and not local_volumes(spec) and _is_new(view, spec):
        return waits(
            "make room there, or, if the service may run on any node with that node's own"
            f" files, deploy it with the label {PIN_VOLUMES}=false"
        )
    how = "to move the service, copy the data to the same path on another node (rsync -a)"
    if node is None or node.state is NodeState.DOWN:
        how = "bring the node back, or restore a backup to the same path on another node"
    empty = "an empty directory"
    if local_volumes(spec):
        empty += " or empty volumes"
        how += ", bring its volumes there (`shoal volume move` or `restore`)"
    return waits(
        f"{how}, and then {leave_step(view, spec, pins[0]).clause}; without a copy, that starts"
        f" the service with {empty} and without the data on {hostname}"
    )
