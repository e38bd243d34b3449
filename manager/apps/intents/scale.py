"""Checks a request to scale an app's services. Pure."""

from manager.apps.compose.app_spec import AppSpec
from manager.apps.intents.kinds import Scale
from manager.apps.intents.selection import named_services
from manager.state.view import View
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.apps.versions import app_of, short_name
from shoal.model.autoscaling.settings import SCALE_KEY, scale_settings
from shoal.model.defaults import Mode, mode_of, replicas_of
from shoal.model.errors import InvalidArgument
from shoal.model.spec.service import ServiceSpec


def scale_intent(view: View, app: str, request: ScaleRequest) -> Scale:
    """Return the intent. Sidecars that have one task for each of their owner's follow it."""
    if not (request.replicas or request.auto):
        raise InvalidArgument("Replicas: name a service and a number", field="Replicas")
    replicas: dict[str, int | None] = {}
    scaled = []
    for key, count in request.replicas.items():
        [(name, service)] = named_services(view, app, [key]).items()
        if (mode := mode_of(service.spec)) is not Mode.REPLICATED:
            raise InvalidArgument(f"service {key} is {mode}: only replicated services scale")
        if count < 0:
            raise InvalidArgument(f"service {key}: replicas must be 0 or more, not {count}")
        replicas[name] = count
        scaled.append(service.spec)
    for key in request.auto:
        [(name, service)] = named_services(view, app, [key]).items()
        if name in replicas and replicas[name] is not None:
            raise InvalidArgument(f"service {key} has both a number and auto: keep one")
        if scale_settings(service.spec) is None:
            raise InvalidArgument(
                f"service {key} has no autoscaling to resume: add {SCALE_KEY} to it and deploy"
            )
        replicas[name] = None
    notices = _add_sidecars(view, scaled, replicas)
    return Scale(
        app=AppSpec(name=app, services={}, notices=tuple(notices)),
        replicas=replicas,
        confirmed=request.confirmed,
    )


def _add_sidecars(
    view: View, scaled: list[ServiceSpec], replicas: dict[str, int | None]
) -> list[str]:
    """Add the sidecars that follow the scaled services to `replicas`; return notices."""
    notices = []
    while scaled:
        owner = scaled.pop()
        for spec in (sidecar.spec for sidecar in view.sidecars_of(owner.name)):
            if spec.name in replicas or replicas[owner.name] == replicas_of(owner):
                continue
            follows = spec.mode == owner.mode and app_of(spec.labels) == app_of(owner.labels)
            if follows:
                replicas[spec.name] = replicas[owner.name]
                scaled.append(spec)
            notices.append(
                f"service {short_name(spec)} is a sidecar of {short_name(owner)}, and "
                + ("is scaled with it" if follows else "keeps its own number of replicas")
            )
    return notices
