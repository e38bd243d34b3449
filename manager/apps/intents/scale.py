"""Builds the deploy target that changes the replica counts of an app's services. Pure."""

from manager.apps.compose.app_spec import AppService, AppSpec
from manager.apps.intents.selection import named_services
from manager.apps.intents.target import Target
from manager.apps.specs.service_specs import with_network_names
from manager.view import View
from shoal.model.api.app_lifecycle import ScaleRequest
from shoal.model.autoscaling.manual import scaled_by_hand, with_autoscaling_resumed
from shoal.model.autoscaling.settings import SCALE_KEY, scale_settings
from shoal.model.defaults import Mode, mode_of
from shoal.model.errors import InvalidArgument


def scale_target(view: View, app: str, request: ScaleRequest) -> Target:
    """Return an edit of the services, like one in the dashboard."""
    if not (request.replicas or request.auto):
        raise InvalidArgument("Replicas: name a service and a number", field="Replicas")
    networks: dict[str, str] = {network.id: network.name for network in view.networks()}
    services = {}
    for key, count in request.replicas.items():
        [(name, service)] = named_services(view, app, [key]).items()
        if (mode := mode_of(service.spec)) is not Mode.REPLICATED:
            raise InvalidArgument(f"service {key} is {mode}: only replicated services scale")
        if count < 0:
            raise InvalidArgument(f"service {key}: replicas must be 0 or more, not {count}")
        spec = scaled_by_hand(service.spec, count)
        services[name] = AppService(spec=with_network_names(spec, networks))
    for key in request.auto:
        [(name, service)] = named_services(view, app, [key]).items()
        if key in request.replicas:
            raise InvalidArgument(f"service {key} has both a number and auto: keep one")
        if scale_settings(service.spec) is None:
            raise InvalidArgument(
                f"service {key} has no autoscaling to resume: add {SCALE_KEY} to it and deploy"
            )
        spec = with_autoscaling_resumed(service.spec)
        services[name] = AppService(spec=with_network_names(spec, networks))
    return Target(
        app=AppSpec(name=app, services=services),
        is_edit=True,
        keeps_order=True,
        source="shoal scale",
        confirmed=request.confirmed,
        request_id=request.request_id,
    )
