"""Finds an object by ID, exact name or ID prefix. Pure."""

from collections.abc import Callable, Iterable

from manager.state.view import View
from shoal.model.ids import ConfigID, NetworkID, NodeID, SecretID, ServiceID, TaskID
from shoal.model.objects import Config, Network, Node, Secret, Service, Task
from shoal.model.validate.spec_errors import ambiguous, not_found


def find_service(view: View, name_or_id: str) -> Service:
    found = view.service(ServiceID(name_or_id)) or view.service_named(name_or_id)
    return found or _by_prefix("service", name_or_id, view.services())


def find_task(view: View, name_or_id: str) -> Task:
    """Find a task by id, or by its name, such as `web.1.<id>`."""
    found = view.task(TaskID(name_or_id)) or view.task(TaskID(name_or_id.rpartition(".")[2]))
    if found is not None and name_or_id in (found.id, found.name):
        return found
    return _by_prefix("task", name_or_id, view.tasks())


def find_node(view: View, name_or_id: str) -> Node:
    """Find a node by id or by host name."""
    found = view.node(NodeID(name_or_id))
    if found is not None:
        return found
    return _by_name("node", name_or_id, view.nodes(), lambda node: node.hostname) or _by_prefix(
        "node", name_or_id, view.nodes()
    )


def visible_networks(view: View) -> list[Network]:
    """Return the networks that users see, excluding those being removed."""
    return [network for network in view.networks() if not network.pending_delete]


def find_network(view: View, name_or_id: str) -> Network:
    networks = visible_networks(view)
    found = view.network(NetworkID(name_or_id))
    if found is not None and not found.pending_delete:
        return found
    return _by_name("network", name_or_id, networks, lambda n: n.name) or _by_prefix(
        "network", name_or_id, networks
    )


def visible_payloads[P: (Secret, Config)](payloads: Iterable[P]) -> list[P]:
    """Return the secrets or configs that users see, excluding replaced ones."""
    return [payload for payload in payloads if not payload.replaced]


def find_secret(view: View, name_or_id: str) -> Secret:
    found = view.secret(SecretID(name_or_id))
    if found is not None:
        return found
    secrets = visible_payloads(view.secrets())
    return _by_name("secret", name_or_id, secrets, lambda s: s.name) or _by_prefix(
        "secret", name_or_id, secrets
    )


def find_config(view: View, name_or_id: str) -> Config:
    found = view.config(ConfigID(name_or_id))
    if found is not None:
        return found
    configs = visible_payloads(view.configs())
    return _by_name("config", name_or_id, configs, lambda c: c.name) or _by_prefix(
        "config", name_or_id, configs
    )


def _by_name[T: (Node, Service, Task, Network, Secret, Config)](
    kind: str, name_or_id: str, among: Iterable[T], name: Callable[[T], str]
) -> T | None:
    found = [candidate for candidate in among if name_or_id and name(candidate) == name_or_id]
    if len(found) > 1:
        raise ambiguous(kind, name_or_id, len(found))
    return found[0] if found else None


def _by_prefix[T: (Node, Service, Task, Network, Secret, Config)](
    kind: str, name_or_id: str, among: Iterable[T]
) -> T:
    found = [
        candidate for candidate in among if name_or_id and candidate.id.startswith(name_or_id)
    ]
    if len(found) > 1:
        raise ambiguous(kind, name_or_id, len(found))
    if not found:
        raise not_found(kind, name_or_id)
    return found[0]
