"""`shoal deploy --host`: gives a service a host name, as `x-shoal-host` in the file does.

The service remembers the flag in a label, so that a deploy without it takes no site down.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from shoal.cli.apps.targets import app_status, service_spec
from shoal.cli.client.api import Client
from shoal.cli.compose.project import Project
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.ingress.host_label import HOST_LABEL, parse_hosts
from shoal.model.shoal_labels import HOST_FROM_FLAG, is_on

HOST_KEY = "x-shoal-host"
_NONE = "none"


def parse_host_flags(
    project: Project, flags: Sequence[str], chosen: Sequence[str]
) -> dict[str, str]:
    """Return the host names by service for flags `[SERVICE=]NAME`; "" for `none`."""
    hosts: dict[str, list[str]] = {}
    for flag in flags:
        service, name = flag.split("=", 1) if "=" in flag.partition("/")[0] else ("", flag)
        if service and service not in project.services:
            raise InvalidArgument(
                f"--host {flag}: there is no service {service}, only"
                f" {', '.join(project.services)}"
            )
        candidates = [service] if service else chosen or list(project.services)
        if name.lower() == _NONE:
            hosts |= {each: [] for each in candidates}
            continue
        try:
            parse_hosts(name)
        except ValueError as error:
            raise InvalidArgument(f"--host: {error}") from error
        hosts.setdefault(_web_service(project, candidates, name), []).append(name)
    return {service: ",".join(names) for service, names in hosts.items()}


def _web_service(project: Project, candidates: Sequence[str], host: str) -> str:
    """Ports alone are no sign: a database has them too, and must not get on the internet."""
    keys = {name: project.services[name].keys() for name in candidates}
    for found in (
        list(keys),
        [name for name in keys if HOST_KEY in keys[name]],
        [name for name in keys if name == "web"],
        [name for name in keys if "build" in keys[name] and keys[name] & {"ports", "expose"}],
    ):
        if len(found) == 1:
            return found[0]
    raise InvalidArgument(
        f"say which of {', '.join(keys)} gets the name: --host SERVICE={host}"
    )


async def remembered_hosts(client: Client, project: Project) -> dict[str, str]:
    """Return the host names that the project's services have from an earlier `--host`."""
    try:
        deployed = {
            each.name: each for each in (await app_status(client, project.name)).services
        }
    except NotFound:
        return {}
    hosts = {}
    for name in project.services:
        if service := deployed.get(name.replace(".", "-")):
            labels = (await service_spec(client, service)).labels
            if is_on(labels, HOST_FROM_FLAG) and HOST_LABEL in labels:
                hosts[name] = labels[HOST_LABEL]
    return hosts


def with_hosts(project: Project, hosts: Mapping[str, str]) -> Project:
    """Replace the host names of the file; a service with "" keeps those."""
    services = {
        name: _with_host(service, hosts[name]) if hosts.get(name) else service
        for name, service in project.services.items()
    }
    return replace(project, document=project.document | {"services": services})


def _with_host(service: Mapping[str, Any], host: str) -> dict[str, Any]:
    deploy = service.get("deploy") or {}
    labels = {**(deploy.get("labels") or {}), HOST_FROM_FLAG: "true"}
    labels.pop(HOST_LABEL, None)
    return {**service, HOST_KEY: host, "deploy": {**deploy, "labels": labels}}
