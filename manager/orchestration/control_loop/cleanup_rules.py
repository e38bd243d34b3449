"""Wake rules for the deciders that delete what nothing uses any more."""

from collections.abc import Iterable

from manager.orchestration.control_loop import (
    service_rules,
)
from manager.orchestration.control_loop.wake_rules import on_change_of
from manager.state.keyed_kinds import APP_HISTORY, OWNED, owners_of
from manager.state.view import View
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.changes import Event
from shoal.model.objects import (
    Cluster,
    Config,
    KeyedObject,
    Network,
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


@on_change_of(Cluster, Node, ServiceVersion)
def _history(event: Event, view: View) -> Iterable[str]:
    """Wake a service whose history limit or specs changed, or whose tasks' node was removed."""
    match event.object:
        case Cluster():
            return service_rules.all_services(view)
        case Node() if event.after is None:
            return dict.fromkeys(t.service_id for t in view.tasks_of_node(event.object.id))
        case ServiceVersion():
            return (event.object.service_id,)
        case _:
            return ()


reaper = service_rules.service_or_tasks | _history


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
    records = (record for kind in APP_HISTORY for record in view.all_keyed(kind.record))
    return owners_of(records, APP_HISTORY)


@on_change_of(Service, *(kind.record for kind in APP_HISTORY))
def changed_app(event: Event, view: View) -> Iterable[str]:
    """Wake an app whose history changed, or that may have lost a service."""
    del view
    if isinstance(event.before, Service) and (app := app_of(event.before.spec.labels)):
        return (app,)
    if isinstance(event.object, KeyedObject):
        return owners_of((event.object,), APP_HISTORY)
    return ()


def record_owners(view: View) -> Iterable[str]:
    """All services, tasks, networks and nodes with records, including deleted ones."""
    return [owner for kind in OWNED for owner in owners_of(view.all_keyed(kind.record), [kind])]


@on_change_of(Service, Task, Network, Node, *(kind.record for kind in OWNED))
def record_owner(event: Event, view: View) -> Iterable[str]:
    """Wake a deleted object, and the owner of a new record."""
    del view
    if isinstance(changed := event.object, KeyedObject):
        kinds = (kind for kind in OWNED if kind.record is type(changed))
        return owners_of((changed,), kinds) if event.before is None else ()
    return (changed.id,) if event.after is None else ()
