"""Derives a canary's candidate, a temporary service, from the new spec. Pure."""

from msgspec.structs import replace

from manager.apps.services.spec_entries import container_of
from manager.state.replicas import effective_replicas
from manager.state.serving import gets_requests
from manager.state.view import View
from shoal.model import run_options, shoal_labels
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.apps.names import SERVICE_NAME_LENGTH
from shoal.model.canary.records import CANDIDATE_OF_LABEL
from shoal.model.canary.settings import canary_settings
from shoal.model.ingress.routes import is_route_label
from shoal.model.objects import Service
from shoal.model.spec.service import EndpointSpec, Replicated, ServiceMode, ServiceSpec
from shoal.model.spec.task import Placement, TaskSpec
from shoal.model.stack_labels import APP_LABEL, IMAGE_LABEL
from shoal.model.volumes.data_mounts import data_mounts

_KEPT_LABELS = (
    APP_LABEL,
    IMAGE_LABEL,
    shoal_labels.UPDATE_DEADLINE,
    shoal_labels.OVERLAP,
    shoal_labels.PIN_VOLUMES,
    shoal_labels.SHARE_VOLUMES,
    shoal_labels.ABANDON_VOLUMES,
    shoal_labels.IGNORE_PATHS,
    shoal_labels.UNPIN_PATHS,
)


def candidate_spec(
    view: View, service: Service, spec: ServiceSpec, options: CanaryOptions, identity: str
) -> ServiceSpec:
    """Return a service that runs the tasks of `spec`, without its names, ports and routes."""
    ending = f"-canary-{identity[:4]}"
    labels = {
        name: value
        for name, value in spec.labels.items()
        if name in _KEPT_LABELS
        or (
            name.startswith(run_options.PREFIX)
            and name != run_options.PREFIX + run_options.PUBLISH
        )
    }
    share = 100 if options.preview else options.share or canary_settings(spec.labels).share
    replicas = replicas_for_share(view, replace(service, spec=spec), share or 0)
    return ServiceSpec(
        name=spec.name[: SERVICE_NAME_LENGTH - len(ending)] + ending,
        labels=labels | {CANDIDATE_OF_LABEL: spec.name},
        task_template=_template(view, service, spec),
        mode=ServiceMode(replicated=Replicated(replicas=replicas)),
        update_config=spec.update_config,
        endpoint_spec=EndpointSpec(mode="dnsrr"),
    )


def replicas_for_share(view: View, updated: Service, share: int) -> int:
    """Return enough tasks for the share. One is enough for any that the judge chooses."""
    wanted = effective_replicas(view, updated) * share
    return max(1, -(-wanted // 100))


def _template(view: View, service: Service, spec: ServiceSpec) -> TaskSpec:
    template, container = spec.task_template, container_of(spec)
    labels = {name: text for name, text in container.labels.items() if not is_route_label(name)}
    placement = template.placement
    if data_mounts(spec, read_only=True):  # another node may have an empty volume of that name
        serving = (t for t in view.tasks_of_service(service.id) if gets_requests(view, t))
        if task := min(serving, key=lambda task: task.slot, default=None):
            placement = placement or Placement()
            constraints = (*placement.constraints, f"node.id=={task.node_id}")
            placement = replace(placement, constraints=constraints)
    return replace(
        template,
        container_spec=replace(container, labels=labels | {CANDIDATE_OF_LABEL: spec.name}),
        placement=placement,
        networks=tuple(replace(attachment, aliases=()) for attachment in template.networks),
    )
