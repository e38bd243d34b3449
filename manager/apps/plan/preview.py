"""Previews the effect of a new service spec, and the request that applies it."""

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from difflib import unified_diff

import msgspec

from manager.apps.files.variable_references import ValueMasks
from manager.apps.plan.dry_run import service_forecast
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.password_risks import password_risks
from manager.apps.services.service_risks import service_risks
from manager.apps.services.service_specs import named, resolved
from manager.cluster_objects.services import ServiceUpdate, changed_service
from manager.ingress.traefik_service import proxy_service
from manager.orchestration.services.cron_jobs import check_new_schedules
from manager.state.view import View
from manager.store.tables import Tables
from shoal.model.api.apps.services import Preview
from shoal.model.api.problems import Request
from shoal.model.api.routes.docker_routes import SERVICE_UPDATE
from shoal.model.api.routes.shoal_routes import SERVICE_SET_SPEC, SERVICE_VERIFY
from shoal.model.apps.versions import app_of, short_name
from shoal.model.changes import Update
from shoal.model.defaults import image_registry
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.ids import IdSource
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.settings import SETTINGS, IngressSettings
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.spec_errors import plain_sentence


def difference(
    old: Iterable[ServiceSpec], new: Iterable[ServiceSpec], masks: ValueMasks
) -> tuple[str, ...]:
    """Return the diff of the Compose files generated from the specs."""
    return text_difference({"": masks.text(old)}, {"": masks.text(new)})


def text_difference(old: Mapping[str, str], new: Mapping[str, str]) -> tuple[str, ...]:
    """Return a unified diff of files by name; with several, each hunk names its file."""
    return tuple(
        f"{line} {name}" if line.startswith("@") and len(old) > 1 else line
        for name, text in old.items()
        for line in _hunks(text, new[name])
    )


def _hunks(old: str, new: str) -> list[str]:
    """Return a unified diff without its two lines of file names."""
    return list(unified_diff(old.splitlines(), new.splitlines(), lineterm=""))[2:]


def preview(
    today: Tables,
    before: Service,
    spec: ServiceSpec,
    now: datetime,
    ids: IdSource,
    masks: ValueMasks,
) -> Preview:
    """Validate and simulate the spec on a copy of the cluster state."""
    try:
        check_new_schedules(spec, [before.spec])
        update = ServiceUpdate(spec=resolved(today, spec, before), version=before.version)
        after = changed_service(today, before, update, now)
    except ClusterError as error:
        raise InvalidArgument(
            f"services.{short_name(spec)}: {plain_sentence(error)}"
        ) from error
    if after.spec == before.spec:
        return Preview(difference=(), changes=(), notices=(), requests=())
    step = ServiceStep(action=Action.UPDATE, spec=after.spec, before=before)
    route, query = SERVICE_UPDATE, ("version", str(before.version))
    if app_of(before.spec.labels):
        route, query = SERVICE_SET_SPEC, ("base", str(before.spec_version))
    return Preview(
        difference=difference(named(today, [before.spec]), named(today, [after.spec]), masks),
        changes=service_forecast(today, [step], [Update(after)], now, ids),
        notices=tuple(_login_notices(before, after.spec)),
        requests=(
            Request.to(route, msgspec.to_builtins(after.spec), query=[query], id=before.id),
        ),
        verify=Request.to(SERVICE_VERIFY, id=before.id),
        risks=(
            *service_risks(today, before, after.spec),
            *password_risks(today, today, None, before, after.spec),
        ),
    )


def ingress_notices(view: View, specs: Iterable[ServiceSpec]) -> Iterator[str]:
    """Yield a notice if the specs have domains while the ingress is off."""
    if proxy_service(view) is not None or all(
        DOMAIN_LABEL not in spec.labels for spec in specs
    ):
        return
    if view.keyed(IngressSettings, SETTINGS) is not None:
        yield (
            "The ingress was turned off: domains are unreachable until an admin turns it on."
        )
    else:
        yield (
            "The first domain turns the ingress on, if you are an admin. It uses ports 80"
            " and 443 on every node."
        )


def _login_notices(before: Service, spec: ServiceSpec) -> Iterator[str]:
    """Warn if the stored login is for another registry than the new image's."""
    registry = image_registry(spec)
    if before.registry_auth and image_registry(before.spec) != registry:
        yield (
            f"services.{short_name(spec)}.image: the service's stored registry login is not"
            f" for {registry}; a deploy with your login for that registry replaces it"
        )
