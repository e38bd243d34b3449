"""Filters for listing cluster objects. Pure.

`id` and `name` match the start of a value, as in Swarm. If several labels are given, all must
match.
"""

from collections.abc import Callable, Iterable

import msgspec

from manager.cluster_objects.lookup import find_node, find_service, visible_payloads
from manager.state.serving import shown_desired_state
from manager.state.view import View
from shoal.common.engine_http.query import Filters
from shoal.model.defaults import endpoint_of, mode_of
from shoal.model.objects import Config, Node, Secret, Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState

SERVICE_FILTERS = frozenset({"id", "name", "label", "mode", "runtime"})
TASK_FILTERS = frozenset(
    {"id", "name", "label", "service", "node", "desired-state", "runtime", "_up-to-date"}
)
NODE_FILTERS = frozenset({"id", "name", "label", "role", "membership", "node.label"})
SECRET_FILTERS = frozenset({"id", "name", "names", "label"})
CONFIG_FILTERS = frozenset({"id", "name", "label"})
_DESIRED = {state.api_name: state for state in TaskState}
_MODES = {"replicated", "global", "replicated-job", "global-job"}


def list_services(view: View, filters: Filters) -> list[Service]:
    """Return the services that match."""
    filters.one_of("mode", _MODES)
    if not filters:
        return list(view.services())
    return [
        service
        for service in view.services()
        if filters.prefix("id", service.id)
        and filters.prefix("name", service.spec.name)
        and filters.labels(service.spec.labels)
        and filters.exact("mode", mode_of(service.spec))
        and filters.exact("runtime", service.spec.task_template.runtime or "container")
    ]


def list_tasks(view: View, filters: Filters) -> list[Task]:
    """Return the tasks that match.

    The filters `service` and `node` take an id, a name or the start of an id; NotFound if there
    is no such object. Tasks that represent a user's container are not listed.
    """
    if not filters:
        return [task for task in view.tasks() if task.attached is None]
    return _filtered_tasks(view, filters)


def _filtered_tasks(view: View, filters: Filters) -> list[Task]:
    services = {find_service(view, text).id for text in filters.get("service")}
    nodes = {find_node(view, text).id for text in filters.get("node")}
    filters = filters.in_lower_case("desired-state")
    desired = {_DESIRED[text] for text in filters.one_of("desired-state", _DESIRED)}
    up_to_date = filters.boolean("_up-to-date")
    source: Iterable[Task] = view.tasks()
    if services:
        source = [
            task
            for service_id in sorted(services)
            for task in view.tasks_of_service(service_id)
        ]
    elif nodes:
        source = [task for node_id in sorted(nodes) for task in view.tasks_of_node(node_id)]
    tests: list[Callable[[Task], bool]] = [lambda task: task.attached is None]
    if nodes:
        tests.append(lambda task: task.node_id in nodes)
    if desired:
        tests.append(lambda task: shown_desired_state(view, task) in desired)
    if up_to_date is not None:
        tests.append(lambda task: is_up_to_date(view, task) is up_to_date)
    if "id" in filters:
        tests.append(lambda task: filters.prefix("id", task.id))
    if "name" in filters:
        tests.append(lambda task: filters.prefix("name", task.name))
    if "label" in filters:
        tests.append(lambda task: filters.labels(task.service_spec.labels))
    if "runtime" in filters:
        tests.append(lambda task: filters.exact("runtime", task.spec.runtime or "container"))
    return [task for task in source if all(test(task) for test in tests)]


def is_up_to_date(view: View, task: Task) -> bool:
    """Whether the task matches its service's current spec and needs no replacement."""
    service = view.service(task.service_id)
    if service is None:
        return False
    if task.spec_version == service.spec_version:
        return True
    old, new = task.service_spec, service.spec
    return endpoint_of(old) == endpoint_of(new) and _task_settings(old) == _task_settings(new)


def _task_settings(spec: ServiceSpec) -> object:
    """Return the task template without placement, whose changes replace no tasks."""
    return msgspec.structs.replace(spec.task_template, placement=None)


def list_nodes(view: View, filters: Filters) -> list[Node]:
    """Return matching nodes; `node.label` filters by node labels, `label` by engine labels."""
    if not filters:
        return list(view.nodes())
    filters = filters.in_lower_case("membership", "role")
    filters.one_of("membership", ("accepted", "pending"))
    filters.one_of("role", ("manager", "worker"))
    return [
        node
        for node in view.nodes()
        if filters.prefix("id", node.id)
        and filters.prefix("name", node.hostname)
        and filters.exact("role", node.spec.role)
        and filters.exact("membership", "accepted")
        and filters.labels(node.spec.labels, "node.label")
        and filters.labels(_engine_labels(node))
    ]


def _engine_labels(node: Node) -> dict[str, str]:
    return dict(node.description.engine.labels) if node.description is not None else {}


def list_secrets(view: View, filters: Filters) -> list[Secret]:
    """Return matching secrets; the `names` filter is exact, `name` matches a prefix."""
    if not filters:
        return visible_payloads(view.secrets())
    return [
        secret
        for secret in visible_payloads(view.secrets())
        if filters.prefix("id", secret.id)
        and filters.prefix("name", secret.name)
        and filters.exact("names", secret.name)
        and filters.labels(secret.labels)
    ]


def list_configs(view: View, filters: Filters) -> list[Config]:
    """Return the configs that match."""
    if not filters:
        return visible_payloads(view.configs())
    return [
        config
        for config in visible_payloads(view.configs())
        if filters.prefix("id", config.id)
        and filters.prefix("name", config.name)
        and filters.labels(config.labels)
    ]
