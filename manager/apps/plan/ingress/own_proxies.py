"""Finds routes for a user's own Traefik that a deploy would make the ingress serve.

That Traefik may listen only on a private address, or ask for a login on its entry points. The
ingress reads the same labels, and serves them on ports 80 and 443 of every node.
"""

import re
from ipaddress import ip_address

from manager.apps.plan.databases.recognition import Recognizer
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.apps.services.service_specs import named
from manager.apps.services.spec_entries import container_of
from manager.ingress.traefik_service import is_proxy_spec, proxy_service
from manager.state.app_policies.dependencies import stored_dependencies
from manager.state.app_policies.service_calls import Callees
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import is_candidate
from shoal.model.defaults import endpoint_of, host_ports
from shoal.model.formats.wording import first_names
from shoal.model.host_paths import api_sockets
from shoal.model.ingress.domain_label import DOMAIN_LABEL, INGRESS_PORTS
from shoal.model.ingress.routes import routes_of
from shoal.model.ingress.settings import IngressSettings
from shoal.model.programs.recognition import commands_in
from shoal.model.run_options import address_ports
from shoal.model.spec.network import HOST
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.database_mounts import database_mounts, image_name

_NAMED = 5
_TRAEFIK = "traefik"
_SCRIPT = re.compile(r"(.*\.|a|ba|da)?sh|.*entrypoint.*|init|supervisord")
"""A command that may start any program."""
_LABEL_PROVIDER = re.compile(r"(--providers\.|TRAEFIK_PROVIDERS_)(docker|swarm)", re.IGNORECASE)


async def own_proxy_risks(
    view: View, recognizer: Recognizer, target: Target
) -> list[RiskyChange]:
    """Return a risk for each such Traefik. `view` is the cluster before the deploy."""
    written = {service.spec.name: service.spec for service in target.app.services.values()}
    is_on = proxy_service(view) is not None
    has_domain = any(DOMAIN_LABEL in spec.labels for spec in written.values())
    if not is_on and (not has_domain or view.all_keyed(IngressSettings)):
        return []
    present = {service.spec.name: service.spec for service in view.services()}
    after = [spec for name, spec in (present | written).items() if name not in target.removed]
    served = {name for name, spec in present.items() if is_on and _has_rule(spec)}
    new = named(view, (spec for spec in after if spec.name not in served and _has_rule(spec)))

    async def risk_of(spec: ServiceSpec) -> RiskyChange | None:
        behind = [other.name for other in new if _reaches(spec, other)]
        if not behind or is_proxy_spec(spec):
            return None
        if not await _is_proxy(view, recognizer, target, spec):
            return None
        message = (
            f"the ingress would serve the Traefik labels of {first_names(behind, _NAMED)}"
            f" to everybody, on ports 80 and 443, without the settings of {spec.name}."
            " If that is your own Traefik and those routes are private, move them from the"
            " labels to one of its files"
        )
        return RiskyChange(kind=RiskKind.OWN_TRAEFIK, service="", message=message)

    return list(filter(None, await run_all(map(risk_of, named(view, after) if new else ()))))


def _reaches(proxy: ServiceSpec, spec: ServiceSpec) -> bool:
    return not _networks(proxy).isdisjoint((HOST, *_networks(spec)))


async def _is_proxy(
    view: View, recognizer: Recognizer, target: Target, spec: ServiceSpec
) -> bool:
    """Whether a service may serve the labels of others, whatever its image is called."""
    container = container_of(spec)
    settings = " ".join((*container.command, *container.args, *container.env))
    if image_name(spec) == _TRAEFIK or _LABEL_PROVIDER.search(settings):
        return True
    ports = (*endpoint_of(spec).ports, *host_ports(spec))
    if not (ports or api_sockets(spec) or HOST in _networks(spec)):
        return False
    service = view.service_named(spec.name)
    login = target.intent.credentials.get(spec.name, "")
    step = ServiceStep(action=Action.KEEP, spec=spec, before=service, credentials=login)
    image = await recognizer.image(step, spec)
    commands = commands_in(image.entrypoint, image.cmd) if image else set()
    if _TRAEFIK in " ".join((*commands, *commands_in(container.command, container.args))):
        return True
    if any(router.backend for router in routes_of(spec).routers):
        return False  # it is behind a proxy itself
    if not api_sockets(spec):
        return _has_private_web_port(spec) and not _calls_database(view, target, spec)
    if not ports:
        return image is None
    # Dashboards have the socket and a port too, but their images start another program.
    is_other = bool(commands) and not any(map(_SCRIPT.fullmatch, commands))
    return not is_other or any(("tcp", port.target_port) in INGRESS_PORTS for port in ports)


def _has_private_web_port(spec: ServiceSpec) -> bool:
    """A proxy without the socket reads the labels through another service."""
    return any(
        (port.protocol, port.target) in INGRESS_PORTS
        for port in address_ports(spec.labels)
        if not ip_address(port.address).is_unspecified
    )


def _calls_database(view: View, target: Target, spec: ServiceSpec) -> bool:
    """Such a service is a tool like phpMyAdmin, which has a private web port too."""
    app, own = app_of(spec.labels), target.app.services.get(spec.name)
    specs = [service.spec for service in view.services_of_app(app)]
    specs += (service.spec for service in target.app.services.values())
    databases = {other.name: other for other in specs if database_mounts(other)}
    waits = list(stored_dependencies(view, app).get(spec.name, ()))
    waits += (dependency.service for dependency in (own.depends_on if own else ()))
    return not Callees(view, databases.values()).of(spec, waits).isdisjoint(databases)


def _has_rule(spec: ServiceSpec) -> bool:
    routers = () if is_candidate(spec.labels) else routes_of(spec).routers
    return any(router.backend and router.domain is None for router in routers)


def _networks(spec: ServiceSpec) -> set[str]:
    return {attachment.target for attachment in spec.task_template.networks}
