"""Names the earlier releases whose hashed files a new task also serves. Pure.

They follow from the service's own journal, so nothing is stored, no spec changes, and no other
service's image can be named. `agent.engine.tasks.task_assets` gives a task the files.
"""

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from manager.ingress.backends import route_owner
from manager.orchestration.updates.journal_entries import entries_of, spec_of
from manager.state.view import View
from shoal.model.access.records import WithheldFiles
from shoal.model.apps.spec_journal import Outcome, Writer
from shoal.model.apps.versions import app_of
from shoal.model.assignment import Assignments
from shoal.model.formats.image_reference import digest_in
from shoal.model.objects import Service, Task
from shoal.model.services.assets import ASSETS_LABEL, OFF, Assets, assets_at, assets_folder
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.states import TaskState

RELEASES = 3
_RECENT_ENTRIES = 2
"""The present spec and the one before it may have served pages without having worked."""

Privileges = Callable[[View, ServiceSpec], list[str]]


def with_earlier_assets(
    view: View, assignments: Assignments, privileges: Privileges
) -> Assignments:
    """Return the assignments with the earlier releases of each task that has yet to start."""
    changed = {
        key: replace(assigned, earlier_assets=earlier_assets(view, task, privileges))
        for key, assigned in assignments.tasks.items()
        if ASSETS_LABEL in assigned.labels
        if (task := view.task(key)) is not None and task.status.state < TaskState.RUNNING
    }
    if not changed:
        return assignments
    return replace(assignments, tasks={**assignments.tasks, **changed})


def earlier_assets(view: View, task: Task, privileges: Privileges) -> tuple[Assets, ...]:
    """Return the folders of the last releases, newest first.

    Files pass neither from a privileged release to one that deployers may enter, nor back.
    """
    service, own = view.service(task.service_id), _container(task.service_spec)
    if service is None or not (folder := assets_folder(own)):
        return ()
    is_privileged = bool(privileges(view, task.service_spec))
    found: list[Assets] = []
    for spec in _served_specs(view, route_owner(view, service)):
        container = _container(spec)
        assets = assets_at(container, assets_folder(container) or folder)
        if assets is None or assets in (assets_at(own, folder), *found):
            continue
        is_pinned = "@" in assets.image  # a tag may name anything by now
        was_privileged = bool(privileges(view, spec)) or _is_withheld(view, spec, assets)
        if is_pinned and was_privileged == is_privileged:
            found.append(assets)
    return tuple(found[:RELEASES])


def _served_specs(view: View, service: Service) -> Iterator[ServiceSpec]:
    """Yield the specs whose pages may be open, newest first, back to one with `off`."""
    entries = entries_of(view, service)
    for age, entry in enumerate(reversed(entries)):
        spec = spec_of(view, service, entries, entry)
        if spec is None and entry.by is Writer.UNDO:
            continue  # it repeats an earlier entry
        if spec is None or _container(spec).labels.get(ASSETS_LABEL) == OFF:
            return  # a spec that is no longer kept may have had `off` too
        if age < _RECENT_ENTRIES or entry.outcome is Outcome.WORKED:
            yield spec


def _is_withheld(view: View, spec: ServiceSpec, assets: Assets) -> bool:
    """The record outlasts what made a service privileged, such as its sidecar."""
    record = view.keyed(WithheldFiles, app_of(spec.labels))
    digest = digest_in(assets.image)
    return record is not None and any(name == digest for _, name in record.sources)


def _container(spec: ServiceSpec) -> ContainerSpec:
    return spec.task_template.container_spec or ContainerSpec()
