"""Fills in a merged document's implicit networks, dependencies and names. Pure."""

from collections.abc import Iterator, Mapping
from typing import Any

from shoal.common.compose.file_paths import SERVICE_PREFIX
from shoal.model.compose.short_syntax import dependency

_NAMESPACES = ("network_mode", "ipc", "pid", "uts", "cgroup")


def with_defaults(written: Mapping[str, Any]) -> dict[str, Any]:
    """Return a service with its defaults."""
    service = dict(written)
    if not any(service.get(key) for key in ("networks", "network_mode", "provider")):
        service["networks"] = {"default": None}
    if needed := dict(_implied_dependencies(service)) | service.get("depends_on", {}):
        service["depends_on"] = {
            name: dependency() | options for name, options in needed.items()
        }
    if "build" in service:
        build = service["build"] = dict(service["build"])
        if "dockerfile_inline" not in build:
            build.setdefault("dockerfile", "Dockerfile")
        if "args" in build:  # an arg without a value keeps the Dockerfile's default
            build["args"] = {
                key: value for key, value in build["args"].items() if value is not None
            }
    return service


def _implied_dependencies(service: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    for source in service.get("volumes_from", ()):
        if not source.startswith("container:"):
            yield source.partition(":")[0], {}
    for link in service.get("links", ()):
        yield link.partition(":")[0], {"restart": True}
    for key in _NAMESPACES:
        if service.get(key, "").startswith(SERVICE_PREFIX):
            yield service[key].removeprefix(SERVICE_PREFIX), {"restart": True}


def used_resources(document: Mapping[str, Any], kind: str) -> dict[str, Any]:
    """Return the networks, volumes, secrets or configs that services use, with full names."""
    defined = ({"default": {}} if kind == "networks" else {}) | document.get(kind, {})
    used = {
        reference if kind == "networks" else reference.get("source")
        for service in document["services"].values()
        for reference in service.get(kind, ())
    }
    found = {}
    for key, resource in defined.items():
        if key in used:
            default = key if resource.get("external") else f"{document['name']}_{key}"
            found[key] = resource | {"name": resource.get("name") or default}
    return found
