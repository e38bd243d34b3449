"""Finds the databases and other backends that a plan would newly open on all IP addresses.

A backend has data and no domain, and another service of its app calls it. That needs no name,
and it leaves out a web app that only browsers call. One that a runner, a cron job or a proxy
calls too is told by its ports, or by having a database of its own.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence

from manager.apps.compose.app_spec import AppService
from manager.apps.intents.kinds import Restore, Rollback
from manager.apps.plan.databases.recognition import Recognizer
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.apps.services.spec_entries import container_of
from manager.state.app_policies.dependencies import stored_dependencies
from manager.state.app_policies.service_calls import Callees
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.model.apps.members.settings import Mention
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.apps.versions import short_name
from shoal.model.defaults import endpoint_of, is_job, is_on_host_network, protocol_of
from shoal.model.formats.wording import first_names
from shoal.model.ingress.domain_label import INGRESS_PORTS
from shoal.model.ingress.routes import routes_of
from shoal.model.programs.catalogue import PROGRAMS, own_ports
from shoal.model.programs.entry import Program, Use
from shoal.model.programs.image_launch import ImageLaunch
from shoal.model.programs.recognition import programs_in_image
from shoal.model.spec.service import PortConfig, ServiceSpec
from shoal.model.volumes.data_mounts import data_mounts, with_pinned_data
from shoal.model.volumes.database_mounts import (
    database_mounts,
    image_name,
    programs_with_data,
    starts_server,
)
from shoal.model.volumes.written_volumes import is_temporary_path

DATABASE_PORTS = {port.number: program.name for program, port in reversed([*own_ports()])}
_NAMED = 3
_FOR_PEOPLE = frozenset((22, 80, 443))
_USUAL_WEB_PORT = 3000
_ON_LOOPBACK = re.compile(r"(bind|listen)[\w-]*[ =]'?(127\.0\.0\.1|localhost)(:\d+)?'?( -|$)")


async def open_port_risks(
    view: View,
    after: View,
    recognizer: Recognizer,
    target: Target,
    steps: Sequence[ServiceStep],
) -> list[RiskyChange]:
    """Return the risks of the steps. `view` is the cluster before them."""

    async def risks_of(step: ServiceStep, service: AppService) -> list[RiskyChange]:
        spec, ports = step.spec, _new_ports(view, target.app.name, service)
        joins_host = _joins_host_network(target, step)
        if not (ports or joins_host):
            return []
        is_known = not joins_host and all(p.target_port in DATABASE_PORTS for p in ports)
        image = None if is_known else await recognizer.image(step, spec)
        programs = _programs_of(spec, image or ImageLaunch())
        is_backend = _is_backend(spec, image) and not _has_database(after, service)
        callers = _callers(after, target, spec) if is_backend else {}
        texts = _of_host(spec, programs, sorted(callers)) if joins_host else ()
        return [
            service_risk(RiskKind.DATABASE_PORT, spec, text)
            for text in (*texts, *_of_ports(spec, ports, programs, callers))
        ]

    found = await run_all(
        risks_of(step, target.app.services[step.spec.name])
        for step in steps
        if step.action is not Action.KEEP and step.spec.name in target.app.services
    )
    return [risk for risks in found for risk in risks]


def _new_ports(view: View, app: str, service: AppService) -> list[PortConfig]:
    """Return the ports whose entries name no IP address, and that are not published yet.

    A port is not new if the service publishes it under any number, or if another service of
    the app has the same entry, as before a rename.
    """
    if not service.open_ports:
        return []
    present = [
        (other.spec.name, port)
        for other in view.services_of_app(app)
        for port in endpoint_of(other.spec).ports
    ]
    entries = {port for _, port in present}
    targets = {port.target_port for name, port in present if name == service.spec.name}
    return [
        port
        for port in endpoint_of(service.spec).ports
        if protocol_of(port) == "tcp" and port.target_port in service.open_ports
        if port.target_port not in targets and port not in entries
    ]


def _joins_host_network(target: Target, step: ServiceStep) -> bool:
    """Like its ports, a service's network needs no consent in a rollback or restore."""
    was_on_it = step.before is not None and is_on_host_network(step.before.spec.task_template)
    if was_on_it or is_job(step.spec) or isinstance(target.intent, Restore | Rollback):
        return False
    return is_on_host_network(step.spec.task_template)


def _programs_of(spec: ServiceSpec, image: ImageLaunch) -> list[Program]:
    name = image_name(spec)
    named = (p for p in PROGRAMS if name in (*(p.images or p.words), *p.servers))
    found = (*named, *programs_with_data(spec), *programs_in_image(container_of(spec), image))
    return [program for program in dict.fromkeys(found) if program.ports]


def _is_backend(spec: ServiceSpec, image: ImageLaunch | None) -> bool:
    """Whether a service has data and no domain. An image's `VOLUME` is for data too."""
    paths = (*data_mounts(with_pinned_data(spec)), *(image.volumes if image else ()))
    return not (all(map(is_temporary_path, paths)) or routes_of(spec).routers)


def _has_database(after: View, service: AppService) -> bool:
    """Whether a service depends on a general database. A store needs at most one like etcd."""
    needed = filter(None, (after.service_named(wait.service) for wait in service.depends_on))
    return any(
        program.dump and Use.DATABASE in program.use
        for other in needed
        for program in _programs_of(other.spec, ImageLaunch())
    )


def _callers(after: View, target: Target, server: ServiceSpec) -> dict[str, list[Mention]]:
    """Return the services that name the server in `depends_on`, or in these settings.

    Two kinds name a web app without being its clients: a worker that shares its files, and its
    database, in a setting such as `MYSQL_DATABASE=wordpress`.
    """
    app, callees = target.app.name, Callees(after, [server])
    waits: dict[str, Collection[str]] = dict(stored_dependencies(after, app))
    for name, service in target.app.services.items():
        waits[name] = [dependency.service for dependency in service.depends_on]
    files = set(data_mounts(server).values())
    found = {}
    for spec in (service.spec for service in after.services_of_app(app)):
        mentions = [one for own in callees.mentions(spec).values() for one in own]
        if database_mounts(spec) or spec.name in waits.get(server.name, ()):
            mentions = [mention for mention in mentions if mention.port]
        calls = mentions or server.name in waits.get(spec.name, ())
        shares_files = not files.isdisjoint(data_mounts(spec, read_only=True).values())
        if calls and spec.name != server.name and not shares_files:
            found[short_name(spec)] = mentions
    return found


def _is_for_people(port: PortConfig, callers: Mapping[str, Sequence[Mention]]) -> bool:
    """A store may use the usual web port too, but its clients have no URL of HTTP for it."""
    if ("tcp", port.published_port) in INGRESS_PORTS or port.target_port in _FOR_PEOPLE:
        return True
    return port.target_port == _USUAL_WEB_PORT and all(
        mention.context.endswith(("http://", "https://"))
        for mentions in callers.values()
        for mention in mentions
        if mention.is_in_variable
    )


def _command_line(spec: ServiceSpec) -> str:
    container = container_of(spec)
    return " ".join((*container.command, *container.args))


def _owner_of(spec: ServiceSpec, number: int, programs: Sequence[Program]) -> str:
    """Return the known program that listens on a port; "" if there is none."""
    own = [p for p in programs if any(port.number == number for port in p.ports)]
    if not own and starts_server(spec) and str(number) in re.split(r"\D+", _command_line(spec)):
        own = list(programs)
    return own[0].name if own else DATABASE_PORTS.get(number, "")


def _of_ports(
    spec: ServiceSpec,
    ports: Sequence[PortConfig],
    programs: Sequence[Program],
    callers: Mapping[str, Sequence[Mention]],
) -> Iterator[str]:
    unknown = []
    for port in ports:
        if owner := _owner_of(spec, port.target_port, programs):
            yield _publishing(f"it publishes {owner}'s port {port.target_port}", port)
        elif not _is_for_people(port, callers):
            unknown.append(port)
    if unknown and callers:
        numbers = first_names([str(port.target_port) for port in unknown], _NAMED)
        what = f"it has data, serves {first_names(sorted(callers), _NAMED)}, and publishes"
        yield _publishing(f"{what} port{'s' * (len(unknown) > 1)} {numbers}", unknown[0])


def _publishing(what: str, port: PortConfig) -> str:
    entry = f"{port.published_port or ''}:{port.target_port}"
    return (
        f"{what} on all IP addresses, where a firewall such as ufw does not protect it. The"
        " app's services reach it without that, so remove the entry from `ports`, or write"
        f" 127.0.0.1:{entry}. If it must be public, write 0.0.0.0:{entry}"
    )


def _of_host(
    spec: ServiceSpec, programs: Sequence[Program], callers: Sequence[str]
) -> Iterator[str]:
    if programs and starts_server(spec):
        what = f"it runs {programs[0].name}"
    elif callers:
        what = f"it has data, and serves {first_names(callers, _NAMED)}"
    else:
        return
    if not _ON_LOOPBACK.search(_command_line(spec)):
        yield (
            f"{what}. With network_mode: host, its ports are open on all IP addresses of its"
            " node, unless its own settings or a firewall prevent that. Remove network_mode:"
            " the app's services then reach it by its name"
        )
