"""Resolves the `service`, `app` and `node` parameters of log and chart requests."""

from manager.access.app_views import app_starts
from manager.access.ownership import owner_of, services_of
from manager.cluster_objects.lookup import find_node
from manager.state.view import View
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_apps
from shoal.model.apps.lifecycle import origin_name
from shoal.model.apps.names import service_prefixes
from shoal.model.canary.records import Canary
from shoal.model.errors import NotFound
from shoal.model.ids import NodeID, ServiceID
from shoal.model.logs.search import NO_SERVICE, OwnerSelection
from shoal.model.objects import Node


def selected_services(view: View, call: Call, *, checks_owners: bool = False) -> frozenset[str]:
    """Return the selected service names (empty: all), which may be of removed services.

    A name does not prove ownership. So a user who is limited to apps can name a removed service
    only if the handler `checks_owners`, and only `selected_owners` then has that name.
    """
    if caller_apps():
        return _selected_in_apps(view, call, allows_removed=checks_owners)
    names = {
        service.spec.name
        if (service := view.service(ServiceID(text)) or view.service_named(text))
        else text
        for text in filter(None, call.texts("service"))
    }
    for app in _selected_apps(call):
        if not (services := view.services_of_app(app)):
            raise NotFound(f"app {app} has no services")
        names.update(service.spec.name for service in services)
    return _with_candidates(view, names)


def selected_owners(view: View, call: Call) -> OwnerSelection:
    """Return whose tasks are selected besides those of `selected_services`."""
    apps = _selected_apps(call)
    if not caller_apps():
        return OwnerSelection(apps=frozenset(apps))
    starts = {app: int(start.timestamp()) for app, start in app_starts(view).items()}
    services = frozenset(filter(None, call.texts("service")))
    return OwnerSelection(
        apps=frozenset(apps if apps or services else starts),
        services=services,
        readable_since=starts,
    )


def _selected_apps(call: Call) -> list[str]:
    return list(filter(None, call.texts("app")))


def removed_app_prefixes(view: View, call: Call) -> tuple[str, ...]:
    """Return the prefixes of service names, if the ended tasks of a removed app are selected.

    Names do not prove ownership, so users who are limited to apps get none.
    """
    app = call.text("app")
    is_selected = (
        len(_selected_apps(call)) == 1 and call.flag("ended") and not any(call.texts("service"))
    )
    if not is_selected or caller_apps() or view.services_of_app(app):
        return ()
    return service_prefixes(app)


def _selected_in_apps(view: View, call: Call, *, allows_removed: bool) -> frozenset[str]:
    """Select among the services of a user who is limited to apps; by default all."""
    own = services_of(view, caller_apps())
    known = {
        key: service.spec.name for service in own for key in (service.id, service.spec.name)
    }
    prefixes = tuple(prefix for app in caller_apps() for prefix in service_prefixes(app))
    texts = list(filter(None, call.texts("service")))
    for text in texts:
        if text not in known and not (allows_removed and text.startswith(prefixes)):
            raise NotFound(f"service {text} not found")
    # Nodes must not search a foreign log: even without its lines, a page's end shows a match.
    names = {known[text] for text in texts if text in known}
    for app in _selected_apps(call) or ([] if texts else [""]):
        if not (services := [service for service in own if app in ("", owner_of(service))]):
            raise NotFound(f"app {app or caller_apps()[0]} has no services")
        names.update(service.spec.name for service in services)
    return _with_candidates(view, names) or NO_SERVICE


def _with_candidates(view: View, names: set[str]) -> frozenset[str]:
    """Add the services that run new versions of the selected ones."""
    candidates = (view.service(canary.candidate) for canary in view.all_keyed(Canary))
    specs = (candidate.spec for candidate in candidates if candidate is not None)
    return frozenset(names | {spec.name for spec in specs if origin_name(spec.labels) in names})


def selected_node(view: View, call: Call) -> NodeID | None:
    """Return the node selected by `?node=`, or None for all nodes."""
    return find_node(view, call.text("node")).id if call.text("node") else None


def nodes_to_ask(view: View, only: NodeID | None) -> list[Node]:
    return [node for node in view.nodes() if only in (None, node.id) and not node.left]
