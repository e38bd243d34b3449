"""Converts `network_mode`, `pid` and `ipc` that name another service to labels. Pure."""

from collections.abc import Mapping

from manager.apps.compose.app_spec import AppService, Condition
from manager.apps.compose.document import Document
from manager.apps.compose.element import Element
from shoal.model.apps.names import service_name
from shoal.model.defaults import Mode, is_global, is_job, mode_of
from shoal.model.run_options import AFTER_HEALTHY, PREFIX, SERVICE_MODE
from shoal.model.sidecars import COMPOSE_KEYS

_CONTAINER_MODE = "container:"
_OF_THE_OWNER = ("ports", "hostname", "dns", "extra_hosts")
_NOT_APPLIED = ("dns_search", "dns_opt", "domainname")


def names_other_service(mode: Element) -> bool:
    """Whether `network_mode`, `pid` or `ipc` names another service."""
    return mode.text().startswith((SERVICE_MODE, _CONTAINER_MODE))


def owner_keys(document: Document, key: str) -> dict[str, str]:
    """Map `network_mode`, `pid` and `ipc` to the other services that they name."""
    service = document.root["services"][key]
    found = {
        element: _owner_key(document, service[element])
        for element in COMPOSE_KEYS.values()
        if names_other_service(service[element])
    }
    for element in (element for element, owner in found.items() if owner == key):
        service[element].refuse("this is the service itself: name another one, or remove this")
    return {element: owner for element, owner in found.items() if owner not in ("", key)}


def sidecar_labels(document: Document, key: str) -> dict[str, str]:
    """Return the labels that make the service a sidecar."""
    service, owners = document.root["services"][key], owner_keys(document, key)
    if owner := owners.get("network_mode"):
        for element in _OF_THE_OWNER:
            service[element].refuse_if_set(
                f"conflicts with network_mode, since {key} uses the network of {owner}: move"
                f" {element} to {owner}"
            )
        for element in (element for element in _NOT_APPLIED if service[element].value):
            service[element].notice(f"not applied: the setting of {owner} is used")
    names = {
        owner: service_name(document.app, owner) if document.app else owner
        for owner in owners.values()
    }
    labels = {
        PREFIX + namespace: SERVICE_MODE + names[owners[element]]
        for namespace, element in COMPOSE_KEYS.items()
        if element in owners
    }
    healthy = [
        names[owner]
        for owner, dependency in sorted(service["depends_on"].entries().items())
        if owner in names and dependency["condition"].text() == Condition.HEALTHY
    ]
    return labels | {PREFIX + AFTER_HEALTHY: ",".join(healthy)}


def check_owners(document: Document, services: Mapping[str, AppService]) -> None:
    """Reject sidecars whose owner cannot provide the namespace."""
    for key, sidecar in services.items():
        for element, owner in owner_keys(document, key).items():
            given, spec = document.root["services"][key][element], services[owner].spec
            if is_job(spec):
                given.refuse(
                    f"{owner} is a job, and its namespaces end with it: let {owner} join {key}"
                    " instead, or let both join a service that keeps running"
                )
            elif is_global(sidecar.spec) and mode_of(spec) is not Mode.GLOBAL:
                given.refuse(
                    f"{key} runs on every node, but {owner} does not: give both"
                    " deploy.mode: global, or neither"
                )
            elif element == "ipc" and spec.labels.get(f"{PREFIX}ipc") in (
                None,
                "private",
                "none",
            ):
                given.refuse(
                    f"{owner} does not share its IPC namespace: give it ipc: shareable"
                )


def _owner_key(document: Document, mode: Element) -> str:
    """Return the service named by `service:X` or `container:X`; "" if invalid."""
    kind, _, name = mode.text().partition(":")
    if f"{kind}:" == SERVICE_MODE:
        return name if document.check_declared("services", name, mode) else ""
    for key, service in document.root["services"].entries().items():
        generated = (f"{document.app}-{key}-1", f"{document.app}_{key}_1")
        if name in ((own,) if (own := service["container_name"].text()) else generated):
            return key
    mode.refuse(
        f"no service of the project has the container_name {name!r}, and services share"
        " namespaces only within one app: move this service to the project of that container,"
        " or that container to this project"
    )
    return ""
