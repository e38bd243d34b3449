"""`shoal deploy --domain`: gives a service a domain, like `x-shoal-domain` in the Compose file.

The flag is stored in a service label, so that a later deploy without it keeps the domain.
"""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from shoal.cli.apps.targets import app_status
from shoal.cli.build.planning import exposes_port
from shoal.cli.client.api import Client, Query
from shoal.cli.client.service_specs import service_spec, service_specs, services_read
from shoal.cli.compose.project import Project
from shoal.model.api.apps.deploys import HistoryEntry
from shoal.model.api.routes.history_routes import APP_HISTORY
from shoal.model.api.routes.shoal_routes import APP_INSPECT
from shoal.model.apps.names import service_key
from shoal.model.apps.versions import VersionState
from shoal.model.compose.domain_key import WIRE_DOMAIN_KEY, with_flag_domain
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.formats.wording import with_suggestion
from shoal.model.ingress.domain_label import parse_routes
from shoal.model.shoal_labels import flag_domains

_NONE = "none"


def parse_domain_flags(
    project: Project, flags: Sequence[str], chosen: Sequence[str]
) -> dict[str, str]:
    """Parse `[SERVICE=]DOMAIN` flags into domains by service; `none` becomes ""."""
    domains: dict[str, list[str]] = {}
    for flag in flags:
        service, name = flag.split("=", 1) if "=" in flag.partition("/")[0] else ("", flag)
        if service and service not in project.services:
            known = ", ".join(project.services)
            sentence = f"--domain {flag}: there is no service {service}, only {known}"
            raise InvalidArgument(with_suggestion(sentence, service, project.services))
        candidates = [service] if service else chosen or list(project.services)
        if name.lower() == _NONE:
            domains |= {candidate: [] for candidate in candidates}
            continue
        try:
            parse_routes(name)
        except ValueError as error:
            raise InvalidArgument(f"--domain: {error}") from error
        domains.setdefault(_web_service(project, candidates, name), []).append(name)
    return {service: ",".join(names) for service, names in domains.items()}


def _web_service(project: Project, candidates: Sequence[str], domain: str) -> str:
    for found in _web_service_choices(project, candidates):
        if len(found) == 1:
            return found[0]
    raise InvalidArgument(
        f"several services could get the domain ({', '.join(candidates)}): use --domain"
        f" SERVICE={domain}"
    )


def likely_web_service(project: Project) -> str:
    """Return the service that most likely serves a site; "" if none is known to have a port."""
    services = project.services
    choices = list(_web_service_choices(project, list(services)))[1:]
    needed = {name for service in services.values() for name in service.get("depends_on", ())}
    with_ports = (name for name in services if services[name].keys() & {"ports", "expose"})
    choices.append([name for name in with_ports if name not in needed])
    return next((found[0] for found in choices if len(found) == 1), "")


def _web_service_choices(project: Project, candidates: Sequence[str]) -> Iterator[list[str]]:
    """Yield candidates for the web service, best guess first, avoiding databases."""
    services = {name: project.services[name] for name in candidates}
    yield list(services)
    yield [name for name in services if WIRE_DOMAIN_KEY in services[name]]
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


def reads_of_domains(app: str) -> list[str | tuple[str, Query]]:
    """Return the reads of `remembered_domains`."""
    return [APP_HISTORY.path(app=app), APP_INSPECT.path(app=app), services_read(app)]


async def remembered_domains(client: Client, project: Project) -> dict[str, str]:
    """Return the domains that the project's services got from an earlier `--domain`.

    If that deploy failed before it updated the service, the domain is only in the app's
    history.
    """
    try:
        history = await client.get(APP_HISTORY.path(app=project.name), list[HistoryEntry])
    except NotFound:
        return {}
    deployed = {}
    with contextlib.suppress(NotFound):
        deployed = {s.name: s for s in (await app_status(client, project.name)).services}
    specs = await service_specs(client, project.name) if deployed else {}
    domains = {}
    for name in project.services:
        key = service_key(name)
        last = next((entry for entry in reversed(history) if key in entry.images), None)
        if last is not None and last.state != VersionState.DEPLOYED and key in last.flag_hosts:
            domains[name] = last.flag_hosts[key]
        if service := deployed.get(key):
            spec = specs.get(service.id) or await service_spec(client, service)
            if given := flag_domains(spec.labels):
                domains[name] = given
    return domains


def with_domains(project: Project, domains: Mapping[str, str]) -> Project:
    """Override the domains in the Compose file. A service with "" keeps those of the file."""
    services = {
        name: with_flag_domain(service, domains[name]) if domains.get(name) else service
        for name, service in project.services.items()
    }
    return replace(project, document=project.document | {"services": services})
