"""Wake rules for the deciders that delete what nothing uses any more."""

from collections.abc import Iterable

from manager.orchestration.control_loop import (
    service_rules,
)
from manager.orchestration.control_loop.wake_rules import on_change_of
from manager.view import View
from shoal.model.apps.address_plan import AddressPlan
from shoal.model.apps.compose_files import ComposeFiles
from shoal.model.apps.records import AppEdits, AppOrigin
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.changes import Event
from shoal.model.objects import (
    Cluster,
    Config,
    Node,
    Secret,
    Service,
    ServiceVersion,
    Task,
)


def services_of_tasks(view: View) -> Iterable[str]:
    """All services, including deleted ones that still have tasks."""
    found: dict[str, None] = dict.fromkeys(service.id for service in view.services())
    found.update(dict.fromkeys(t.service_id for t in view.tasks() if t.service_id))
    return found


def services_with_remains(view: View) -> Iterable[str]:
    """All services, including deleted ones that still have tasks or stored specs."""
    return (
        *services_of_tasks(view),
        *(version.service_id for version in view.service_versions()),
    )


def nodes_of_tasks(view: View) -> Iterable[str]:
    """All nodes, including removed ones that still have tasks."""
    found: dict[str, None] = dict.fromkeys(node.id for node in view.nodes())
    found.update((task.node_id, None) for task in view.tasks() if task.node_id is not None)
    return found


@on_change_of(Cluster, Node, ServiceVersion, Service, Task)
def reaper(event: Event, view: View) -> Iterable[str]:
    """Wake a service whose tasks may have ended, or whose tasks' node was removed."""
    match event.object:
        case Cluster():
            return service_rules.all_services(view)
        case Node() if event.after is None:
            return dict.fromkeys(t.service_id for t in view.tasks_of_node(event.object.id))
        case ServiceVersion():
            return (event.object.service_id,)
        case _:
            return service_rules.service_or_tasks(event, view)


def payload_ids(view: View) -> Iterable[str]:
    """All secrets and configs that were replaced by a new version."""
    secrets = [secret.id for secret in view.secrets() if secret.replaced]
    return [*secrets, *(config.id for config in view.configs() if config.replaced)]


@on_change_of(Service, AppVersion, Secret, Config)
def payloads(event: Event, view: View) -> Iterable[str]:
    """Wake all replaced secrets and configs when one may have become unused."""
    before, after = event.before, event.after
    if isinstance(event.object, Service):
        released = isinstance(before, Service) and not (
            isinstance(after, Service) and after.spec_version == before.spec_version
        )
        return payload_ids(view) if released else ()
    return payload_ids(view)


def all_apps(view: View) -> Iterable[str]:
    records = (
        *view.all_keyed(AppOrigin),
        *view.all_keyed(AppEdits),
        *view.all_keyed(AddressPlan),
    )
    apps = [version.app for version in view.all_keyed(AppVersion)]
    return dict.fromkeys((*apps, *(record.id.partition("/")[2] for record in records)))


@on_change_of(Service, AppVersion)
def changed_app(event: Event, view: View) -> Iterable[str]:
    """Wake an app whose version changed, or that may have lost a service."""
    del view
    if isinstance(event.before, Service) and (app := app_of(event.before.spec.labels)):
        return (app,)
    return (event.object.app,) if isinstance(event.object, AppVersion) else ()


def file_owners(view: View) -> Iterable[str]:
    return [files.id.partition("/")[2] for files in view.all_keyed(ComposeFiles)]


@on_change_of(Service, AppVersion, ComposeFiles)
def file_owner(event: Event, view: View) -> Iterable[str]:
    """Recheck all stored Compose files when a service or app version is deleted."""
    is_gone = event.after is None and isinstance(event.before, Service | AppVersion)
    return file_owners(view) if is_gone or isinstance(event.after, ComposeFiles) else ()
