"""`shoal deploy --host`: gives a service a host name, as `x-shoal-host` in the file does.

The service remembers the flag in a label, so that a deploy without it takes no site down.
"""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from shoal.cli.apps.targets import app_status, service_spec
from shoal.cli.build.planning import exposes_port
from shoal.cli.client.api import Client
from shoal.cli.compose.project import Project
from shoal.model.api.apps import APPS_PATH, HistoryEntry
from shoal.model.apps.names import service_key
from shoal.model.apps.versions import VersionState
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.ingress.domain_label import DOMAIN_LABEL, parse_routes
from shoal.model.shoal_labels import DOMAIN_FROM_FLAG, flag_domains

HOST_KEY = "x-shoal-host"
_NONE = "none"


def parse_domain_flags(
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
            parse_routes(name)
        except ValueError as error:
            raise InvalidArgument(f"--host: {error}") from error
        hosts.setdefault(_web_service(project, candidates, name), []).append(name)
    return {service: ",".join(names) for service, names in hosts.items()}


def _web_service(project: Project, candidates: Sequence[str], host: str) -> str:
    for found in _web_service_choices(project, candidates):
        if len(found) == 1:
            return found[0]
    raise InvalidArgument(
        f"say which of {', '.join(candidates)} gets the name: --host SERVICE={host}"
    )


def _web_service_choices(project: Project, candidates: Sequence[str]) -> Iterator[list[str]]:
    """Other ports alone are no sign: a database has them, and must not get on the internet."""
    services = {name: project.services[name] for name in candidates}
    yield list(services)
    yield [name for name in services if HOST_KEY in services[name]]
    for port in ("80", "443"):
        yield [name for name in services if port in _public_ports(services[name])]
    yield [name for name in services if name == "web"]
    built = [name for name in services if "build" in services[name]]
    with_ports = [name for name in built if services[name].keys() & {"ports", "expose"}]
    yield with_ports or [name for name in built if exposes_port(project, name)]


def _public_ports(service: Mapping[str, Any]) -> set[str]:
    """Return the TCP ports that a service publishes on all addresses."""
    return {
        str(port.get("published"))
        for port in service.get("ports") or ()
        if port.get("protocol") == "tcp" and not port.get("host_ip", "").strip("0.:")
    }


async def remembered_hosts(client: Client, project: Project) -> dict[str, str]:
    """Return the host names that the project's services have from an earlier `--host`.

    A deploy may fail before it writes the service. Then only its version has the flag.
    """
    try:
        history = await client.get(f"{APPS_PATH}/{project.name}/history", list[HistoryEntry])
    except NotFound:
        return {}
    deployed = {}
    with contextlib.suppress(NotFound):
        deployed = {s.name: s for s in (await app_status(client, project.name)).services}
    hosts = {}
    for name in project.services:
        key = service_key(name)
        last = next((entry for entry in reversed(history) if key in entry.images), None)
        if last is not None and last.state != VersionState.DEPLOYED and key in last.flag_hosts:
            hosts[name] = last.flag_hosts[key]
        if service := deployed.get(key):
            labels = (await service_spec(client, service)).labels
            if given := flag_domains(labels):
                hosts[name] = given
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
    labels = {**(deploy.get("labels") or {}), DOMAIN_FROM_FLAG: "true"}
    labels.pop(DOMAIN_LABEL, None)
    return {**service, HOST_KEY: host, "deploy": {**deploy, "labels": labels}}
