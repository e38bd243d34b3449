"""Finds the services that would start empty, although their data exists. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.history.versions import stored_versions
from manager.apps.plan.placement.path_needs import PathNeed
from manager.apps.plan.steps import Action, ServiceStep
from manager.orchestration.scheduler.anonymous_claims import pinning_paths
from manager.orchestration.scheduler.volume_claims import is_abandoned, shared_plugins
from manager.orchestration.scheduler.volume_hosts import VolumeHosts
from manager.state.view import View
from shoal.model.apps.placement import AppPlacement, PathRule, PathUse
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.apps.versions import VersionState, app_of, short_name
from shoal.model.defaults import is_job, replicas_of
from shoal.model.formats.wording import first_names
from shoal.model.host_paths import host_paths
from shoal.model.ids import NodeID
from shoal.model.objects import Service
from shoal.model.services.constraints import without_constraints
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.database_mounts import database_mounts, image_name
from shoal.model.volumes.local_volumes import local_volumes
from shoal.model.volumes.locations import VolumeClaim

_NAMED = 3


def constraint_risks(view: View, steps: Sequence[ServiceStep]) -> Iterator[RiskyChange]:
    """Yield a risk for each volume that is new to a service, and only on nodes that it avoids.

    A service that has used the volume has a claim, and its task waits instead.
    """
    new = [(step.spec, volume) for step in steps for volume in _new_volumes(view, step)]
    if not new:
        return
    hosts = VolumeHosts(view)
    for spec, volume in new:
        if hosts.known_hosts(volume, spec):
            continue
        free = replace(spec, task_template=without_constraints(spec.task_template))
        nodes = filter(None, map(view.node, hosts.known_hosts(volume, free)))
        if names := sorted(n.name for n in nodes if not is_abandoned(view, spec, n.id, n.name)):
            text = (
                f"volume {volume} is on {first_names(names, _NAMED)}, which its constraints"
                " rule out, so it starts with an empty volume on another node. To keep the"
                " data, deploy without these constraints, and add them after an admin has"
                f" run `shoal volume move {volume} --to NODE`"
            )
            yield service_risk(RiskKind.VOLUME_DETACHED, spec, text)


def _new_volumes(view: View, step: ServiceStep) -> list[str]:
    placement = step.spec.task_template.placement
    if step.action is Action.REMOVE or placement is None or not placement.constraints:
        return []
    is_shared = shared_plugins(view)
    known = {claim.volume for claim in view.all_keyed(VolumeClaim, step.spec.name)}
    known.update(local_volumes(step.before.spec, is_shared) if step.before else ())
    return [v for v in local_volumes(step.spec, is_shared) if v not in known and "{{" not in v]


def orphan_risks(
    view: View, orphans: Sequence[str], steps: Sequence[ServiceStep]
) -> Iterator[RiskyChange]:
    """Yield a risk for each orphan that a new service seems to replace without its data."""
    removed = {step.spec.name for step in steps if step.action is Action.REMOVE}
    created = [s.spec for s in steps if s.action is Action.CREATE and not is_job(s.spec)]
    for orphan in filter(None, map(view.service_named, orphans)):
        if orphan.spec.name in removed or is_job(orphan.spec):
            continue
        successors = [spec for spec in created if _is_successor(orphan.spec, spec)]
        if successors and (left := _left_volumes(view, orphan, steps)):
            text = (
                f"it seems to replace service {short_name(orphan.spec)}, and starts without the"
                f" data in {first_names(left, _NAMED)}. To keep the data, keep the earlier"
                " names of the service and its volumes"
            )
            yield service_risk(RiskKind.VOLUME_DETACHED, successors[0], text)


def _is_successor(old: ServiceSpec, new: ServiceSpec) -> bool:
    paths = database_mounts(old).keys() & database_mounts(new).keys()
    return bool(paths) or image_name(old) == image_name(new)


def _left_volumes(view: View, orphan: Service, steps: Sequence[ServiceStep]) -> list[str]:
    mounted = {s for step in steps for s in data_mounts(step.spec, read_only=True).values()}
    return [
        *(s.description for s in data_mounts(orphan.spec).values() if s not in mounted),
        *(f"its anonymous volume at {path}" for path in pinning_paths(view, orphan)),
    ]


def path_risks(
    view: View, needs: Sequence[PathNeed], rules: Mapping[str, Mapping[str, PathRule]]
) -> Iterator[RiskyChange]:
    """Yield a risk for each host path of the app that is pinned anew, without its files.

    `rules` are the new rules, by service and path.
    """
    for need in needs:
        if (rule := rules.get(need.member.name, {}).get(need.path)) is not None:
            yield from _path_risk(view, need, rule)


def _path_risk(view: View, need: PathNeed, rule: PathRule) -> Iterator[RiskyChange]:
    member, spec = need.member, need.member.spec
    is_empty = bool(rule.nodes) and need.holders.isdisjoint(rule.nodes)
    if not (need.is_pinned and need.host_path.is_writable and need.pin is None and is_empty):
        return
    earlier = {
        node: hostname
        for node, hostname in _earlier_pins(view, need)
        if not is_abandoned(view, spec, node, hostname)
        if member.is_changed or node not in rule.nodes
    }
    # Files that are gone count only for a service that still exists, not after `shoal rm`.
    has_lost = _has_used(view, need) and not need.holders
    if names := sorted(name for at, name in earlier.items() if has_lost or at in need.holders):
        text = (
            f"the data in host path {need.path} was on {first_names(names, _NAMED)}, and it"
            f" starts with an empty directory on {', '.join(rule.nodes.values())}. To keep the"
            " data, first put it or a backup of it at that path"
        )
        yield service_risk(RiskKind.VOLUME_DETACHED, spec, text)


def with_renewal(view: View, need: PathNeed, rule: PathRule, now: datetime) -> PathRule:
    """Let a lost directory be created again, if the deploy needs consent to that."""
    if not need.creatable.isdisjoint(rule.nodes) and any(_path_risk(view, need, rule)):
        return replace(rule, renewed_at=now)
    stored = need.member.rules.get(need.path)
    return replace(rule, renewed_at=stored.renewed_at) if stored is not None else rule


def _earlier_pins(view: View, need: PathNeed) -> Iterator[tuple[NodeID, str]]:
    """Yield the nodes to which the path has pinned the service, or any if it is new to it."""
    record = view.keyed(AppPlacement, app_of(need.member.spec.labels))
    stored = (r for rules in record.paths.values() for r in rules) if record else ()
    own = need.member.rules.get(need.path)
    for rule in (own,) if own is not None else stored:
        if rule.path == need.path and rule.use is PathUse.PINNED:
            yield from rule.nodes.items()


def _has_used(view: View, need: PathNeed) -> bool:
    """Whether the service has run with the path. The history of its tasks may be too short."""
    if (service := need.member.before) is None or need.path not in host_paths(service.spec):
        return False
    return bool(need.using) or any(
        version.state is VersionState.DEPLOYED
        and (spec := version.services.get(service.spec.name)) is not None
        and need.path in host_paths(spec)
        and not is_job(spec)
        and replicas_of(spec) > 0
        for version in stored_versions(view, app_of(service.spec.labels))
    )
