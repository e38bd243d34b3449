"""Checks autoscaled services, and maps their replicas to and from the Engine API. Pure.

The Engine API shows the number that autoscaling has chosen as `Spec.Mode.Replicated.Replicas`,
because `docker service update` waits until that many tasks run. A client sends it back with
each update, so only another number is a user's `scale`.
"""

from manager.state.replicas import effective_replicas
from manager.state.view import View
from shoal.model.apps.versions import short_name
from shoal.model.autoscaling.manual import scaled_by_hand, with_replicas
from shoal.model.autoscaling.records import ServiceScale
from shoal.model.autoscaling.settings import SCALE_KEY, active_scale_settings, scale_settings
from shoal.model.defaults import Mode, mode_of, replicas_of
from shoal.model.ingress.routes import routes_of
from shoal.model.objects import Service
from shoal.model.sidecars import owner_names
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.spec_errors import invalid, out_of_sequence


def check_autoscaled(view: View, spec: ServiceSpec) -> None:
    """Refuse autoscaling that cannot work. `spec` has the domains of `shoal domain add`."""
    for owner in filter(None, map(view.service_named, owner_names(spec))):
        if scale_settings(owner.spec) is not None:
            raise invalid("", _with_sidecar(owner.spec, spec))
    if (settings := scale_settings(spec)) is None:
        return
    for sidecar in view.sidecars_of(spec.name):
        raise invalid("", _with_sidecar(spec, sidecar.spec))
    if settings.requests and not routes_of(spec).routers:
        raise invalid(
            "",
            f"{SCALE_KEY}: the ingress counts the requests, and this service has no route: give"
            " it a domain, or scale by cpu",
        )


def _with_sidecar(owner: ServiceSpec, sidecar: ServiceSpec) -> str:
    return (
        f"{short_name(sidecar)} joins the namespaces of {short_name(owner)} and would not"
        f" follow its replicas: remove {SCALE_KEY} from {short_name(owner)}"
    )


def shown_replicas(view: View, service: Service) -> int | None:
    """Return the replicas that the Engine API shows in place of the spec's; None for those."""
    is_autoscaled = active_scale_settings(service.spec) is not None
    return effective_replicas(view, service) if is_autoscaled else None


def spec_from_client(
    view: View, service: Service, spec: ServiceSpec, version: int
) -> ServiceSpec:
    """Return the spec to store for an update by a client that has read `version`."""
    shown = shown_replicas(view, service)
    if shown is None or mode_of(spec) is not Mode.REPLICATED:
        return spec
    asked = spec.mode.replicated.replicas if spec.mode.replicated else None
    if active_scale_settings(spec) is None:
        return with_replicas(spec, max(shown, 1)) if asked in (None, shown) else spec
    stored = replicas_of(service.spec)
    # A stored spec names its runtime. One without comes from a file, as with `stack deploy`.
    repeats_file = asked == stored and not spec.task_template.runtime
    if asked is None or asked == shown or repeats_file:
        return with_replicas(spec, stored)
    record = view.keyed(ServiceScale, service.id)
    if record is not None and record.version > version and spec.task_template.runtime:
        raise out_of_sequence()  # it may only be repeating the number that it has read
    return scaled_by_hand(spec, asked)
