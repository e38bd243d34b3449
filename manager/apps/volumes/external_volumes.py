"""Finds external volumes that are missing: an agent would create them empty. Pure."""

import shlex

from manager.apps.compose.app_spec import AppSpec
from manager.orchestration.scheduler.volume_claims import meets_constraints, report_of
from manager.orchestration.tasks.global_nodes import accepts_new_tasks
from manager.state.view import View
from shoal.model.apps.versions import short_name
from shoal.model.defaults import is_global
from shoal.model.nodes.plugins import VOLUME, reported
from shoal.model.objects import Node
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import local_volumes, volume_mounts
from shoal.model.volumes.locations import NodeVolumes


def missing_volumes(view: View, app: AppSpec) -> tuple[list[str], list[str]]:
    """Check new external volumes: errors if missing, notices if possibly missing."""
    refusals, notices = [], []
    for spec in (service.spec for service in app.services.values()):
        present = view.service_named(spec.name)
        new = named_volumes(spec) - (named_volumes(present.spec) if present else set())
        for volume in sorted(new & app.external_volumes):
            if not (hosts := _hosts_without(view, spec, volume)):
                continue
            what = f"service {short_name(spec)}: the external volume {volume}"
            if all(_surely_lacks(view, host, volume) for host in hosts):
                names = ", ".join(sorted(host.name for host in hosts))
                refusals.append(
                    f"{what} is not on {names}; run `docker"
                    f" volume create {shlex.quote(volume)}` on the service's node, or choose"
                    " the nodes that have it with deploy.placement.constraints. To start with"
                    " an empty volume, remove `external: true`"
                )
            else:
                notices.append(
                    f"{what} is created empty if it does not exist on the task's node"
                )
    return refusals, notices


def named_volumes(spec: ServiceSpec) -> set[str]:
    """Return the names of the volumes that a service mounts."""
    return {mount.source for mount in volume_mounts(spec)}


def _hosts_without(view: View, spec: ServiceSpec, volume: str) -> list[Node]:
    """Return the eligible nodes that have not reported the volume."""
    suitable = [node for node in view.nodes() if meets_constraints(spec, node)]
    reports = [report_of(view, node.id) for node in suitable]
    follows_it = not is_global(spec) and volume in local_volumes(spec)
    if follows_it and any(volume in report.local for report in reports):
        return []
    return [
        node
        for node, report in zip(suitable, reports, strict=True)
        if accepts_new_tasks(node) and volume not in report.local + report.other
    ]


def _surely_lacks(view: View, node: Node, volume: str) -> bool:
    if reported(node, VOLUME).keys() - {"local"}:  # a plugin may have it from another host
        return False
    known = view.keyed(NodeVolumes, node.id)
    return known is not None and "{{" not in volume and known.report.lacks(volume)
