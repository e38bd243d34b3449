"""Finds the services that would start empty, although their data exists. Pure."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.database_mounts import database_mounts, image_name
from manager.orchestration.scheduler.anonymous_claims import pinning_paths
from manager.orchestration.scheduler.volume_claims import is_abandoned, shared_plugins
from manager.orchestration.scheduler.volume_hosts import VolumeHosts
from manager.state.view import View
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.apps.versions import short_name
from shoal.model.defaults import is_job
from shoal.model.formats.wording import first_names
from shoal.model.objects import Service
from shoal.model.services.constraints import without_constraints
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import data_mounts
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
