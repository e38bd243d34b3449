"""Turns an earlier version into a `Rollback`. Pure."""

import re
from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from manager.apps.compose.app_spec import AppService, AppSpec, Condition, in_order
from manager.apps.history.versions import current_specs
from manager.apps.intents.kinds import Rollback
from manager.apps.services.service_specs import with_network_names
from manager.apps.services.spec_entries import port_number
from manager.apps.volumes.bind_mounts import seeds_of
from manager.apps.volumes.external_volumes import named_volumes
from manager.apps.volumes.shared_seeds import without_deleted_seeds
from manager.cluster_objects.lookup import visible_networks
from manager.ingress.port_conflicts import is_web_port, ports_text
from manager.ingress.traefik_service import proxy_service
from manager.state.view import View
from shoal.model.api.apps.deploys import DataRollbackRequest, RollbackRequest
from shoal.model.apps.domains import own_routes
from shoal.model.apps.versions import AppVersion, app_of, short_name
from shoal.model.defaults import endpoint_of
from shoal.model.ingress.domain_label import DOMAIN_LABEL, TLS_PORT_LABEL
from shoal.model.shoal_labels import DOMAIN_FROM_FLAG, DOMAIN_PORT_FROM_FILE
from shoal.model.spec.service import PortConfig, ServiceSpec


def rollback_intent(view: View, version: AppVersion, request: RollbackRequest) -> Rollback:
    """Return the intent, with the version's services and its missing networks."""
    waits = in_order(version.services, version.depends_on)
    current = current_specs(view, version.app)
    specs = without_deleted_seeds(version.services, current)
    # By name, because a recreated network has a new ID.
    names = {identity: network.name for identity, network in version.networks.items()}
    services = {
        name: AppService(
            spec=with_network_names(specs[name], names),
            depends_on=tuple(
                # An old migration often fails on a newer database; the other services still
                # roll back.
                replace(wait, required=wait.condition is not Condition.COMPLETED)
                for wait in waits[name]
            ),
        )
        for name in waits
    }
    present = {network.name for network in visible_networks(view)}
    networks = tuple(
        spec
        for spec in version.networks.values()
        if spec.name not in present and app_of(spec.labels) == version.app
    )
    notices = tuple(_volume_notices(list(specs.values()), list(current.values())))
    notices = () if isinstance(request, DataRollbackRequest) else notices
    app = AppSpec(name=version.app, services=services, networks=networks, notices=notices)
    return Rollback(
        app=_with_present_domains(view, app),
        version=version.number,
        is_default=not request.version,
        confirmed=request.confirmed,
        skip_data_check=request.skip_data_check,
        request_id=request.request_id,
    )


def _volume_notices(wanted: list[ServiceSpec], current: list[ServiceSpec]) -> Iterator[str]:
    today = seeds_of(current)
    reseeded = {name for name, images in seeds_of(wanted).items() if images != today.get(name)}
    volumes = {volume for spec in (*wanted, *current) for volume in named_volumes(spec)}
    if names := ", ".join(sorted(volumes - reseeded)):
        yield f"a rollback leaves volumes alone: the data in {names} stays as it is now"
    if names := ", ".join(sorted(reseeded)):
        yield (
            f"the project's files in {names} go back to this version; what the app wrote there"
            " stays as it is now"
        )


def _with_present_domains(view: View, app: AppSpec) -> AppSpec:
    """On rollback, keep current domains instead of republishing ports 80 and 443.

    The ingress now owns these ports.
    """
    if proxy_service(view) is None:
        return app
    services, notices = dict(app.services), list(app.notices)
    for name, service in app.services.items():
        present, endpoint = view.service_named(name), endpoint_of(service.spec)
        taken = list(filter(is_web_port, endpoint.ports))
        if not taken or present is None or not (own := own_routes(present.spec.labels)):
            continue
        domains = {DOMAIN_LABEL: ",".join(route.text for route in own)}
        kept = _domain_labels({**present.spec.labels, **domains}, taken)
        ports = tuple(port for port in endpoint.ports if port not in taken)
        spec = replace(
            service.spec,
            labels={**service.spec.labels, **kept},
            endpoint_spec=replace(endpoint, ports=ports),
        )
        services[name] = replace(service, spec=spec)
        notices.append(
            f"service {short_name(spec)} keeps its domain {kept[DOMAIN_LABEL]} in place of"
            f" {ports_text(taken)}, which the ingress uses now"
        )
    return replace(app, services=services, notices=tuple(notices))


def _domain_labels(labels: Mapping[str, str], taken: list[PortConfig]) -> dict[str, str]:
    """Return the domain labels to keep, pointed at port 80's old target port."""
    names = (DOMAIN_LABEL, TLS_PORT_LABEL, DOMAIN_FROM_FLAG, DOMAIN_PORT_FROM_FILE)
    kept = {name: labels[name] for name in names if name in labels}
    targets = [str(port.target_port) for port in taken if port_number(port) == ("tcp", 80)]
    if targets and DOMAIN_PORT_FROM_FILE in kept:
        present = re.escape(kept[DOMAIN_PORT_FROM_FILE])
        kept[DOMAIN_LABEL] = re.sub(rf":{present}\b", f":{targets[0]}", kept[DOMAIN_LABEL])
        kept[DOMAIN_PORT_FROM_FILE] = targets[0]
    return kept
