"""Completes a project's service spec with values from the cluster. Pure."""

from collections.abc import Iterable, Mapping
from shlex import join, quote

from msgspec.structs import replace

from manager.cluster_objects.lookup import visible_networks, visible_payloads
from manager.cluster_objects.service_checks.service_networks import resolve_networks
from manager.cluster_objects.service_checks.spec_defaults import canonical_service
from manager.orchestration.tasks.readiness import readiness_of
from manager.orchestration.tasks.slots import compare_specs
from manager.state.app_policies.lone_workers import DEFAULT_ROLLBACK, may_be_lone_worker
from manager.state.replicas import effective_replicas
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.autoscaling.manual import scaled_by_hand, with_replicas
from shoal.model.autoscaling.settings import active_scale_settings, scale_settings
from shoal.model.defaults import (
    Mode,
    default_update_config,
    host_ports,
    is_job,
    is_on_host_network,
    mode_of,
    replicas_of,
    restart_rule,
    spelled_out,
    update_rule,
    written_mounts,
)
from shoal.model.errors import InvalidArgument
from shoal.model.objects import Service
from shoal.model.run_options import run_options
from shoal.model.services.endpoint_options import has_fixed_address
from shoal.model.shoal_labels import OVERLAP, SHARE_VOLUMES, is_on
from shoal.model.spec.network import PREDEFINED_IDS
from shoal.model.spec.service import ServiceSpec, UpdateConfig
from shoal.model.states import FailureAction, RestartCondition, UpdateOrder
from shoal.model.volumes.local_volumes import local_volumes


def resolved(
    view: View,
    spec: ServiceSpec,
    present: Service | None,
    secret_keys: Mapping[str, str] | None = None,
) -> ServiceSpec:
    """Return the spec as it would be stored. An unset replica count keeps its value.

    `secret_keys` has the Compose key of each secret by name, for the advice if one is missing.
    """
    if has_open_replicas(spec):
        spec = _with_kept_replicas(view, spec, present)
    return resolve_networks(view, _with_ids(view, canonical_service(spec), secret_keys or {}))


def _with_kept_replicas(view: View, spec: ServiceSpec, present: Service | None) -> ServiceSpec:
    """Fill in the replica count. A user's `scale` holds until `x-shoal-scale` changes."""
    settings = scale_settings(spec)
    if present is None or mode_of(present.spec) is not Mode.REPLICATED:
        return with_replicas(spec, settings.awake(1)) if settings else spec
    stored, is_autoscaled = replicas_of(present.spec), active_scale_settings(present.spec)
    if settings is None:
        kept = max(effective_replicas(view, present), 1) if is_autoscaled else stored
        return with_replicas(spec, kept)
    if not is_autoscaled and settings == scale_settings(present.spec):
        return scaled_by_hand(spec, stored)
    return with_replicas(spec, settings.awake(stored))


def has_open_replicas(spec: ServiceSpec) -> bool:
    """Whether a replicated service's spec leaves the replica count unset."""
    replicated = spec.mode.replicated
    return mode_of(spec) is Mode.REPLICATED and (
        replicated is None or replicated.replicas is None
    )


def _with_ids(view: View, spec: ServiceSpec, secret_keys: Mapping[str, str]) -> ServiceSpec:
    """Resolve references by exact name: `db` must not match an ID prefix."""

    def id_of(ids: Mapping[str, str], kind: str, name: str) -> str:
        if name not in ids:
            advice = _how_to_provide(kind, name, app_of(spec.labels), secret_keys.get(name, ""))
            raise InvalidArgument(f"the cluster has no {kind} {name}; {advice}")
        return ids[name]

    template = spec.task_template
    ids: dict[str, str] = {network.name: network.id for network in visible_networks(view)}
    ids |= PREDEFINED_IDS | {network_id: network_id for network_id in PREDEFINED_IDS.values()}
    networks = tuple(
        replace(attachment, target=id_of(ids, "network", attachment.target))
        for attachment in template.networks
    )
    container = template.container_spec
    if container is not None and container.secrets:
        ids = {secret.name: secret.id for secret in visible_payloads(view.secrets())}
        secrets = tuple(
            replace(
                secret, secret_id=secret.secret_id or id_of(ids, "secret", secret.secret_name)
            )
            for secret in container.secrets
        )
        container = replace(container, secrets=secrets)
    if container is not None and container.configs:
        ids = {config.name: config.id for config in visible_payloads(view.configs())}
        configs = tuple(
            replace(
                config, config_id=config.config_id or id_of(ids, "config", config.config_name)
            )
            for config in container.configs
        )
        container = replace(container, configs=configs)
    template = replace(template, networks=networks, container_spec=container)
    return replace(spec, task_template=template)


def _how_to_provide(kind: str, name: str, app: str, secret_key: str) -> str:
    """Advise on a missing external object, first in a way that needs no `docker`."""
    if kind == "network":
        return (
            "if it is another app's, deploy that app first. Otherwise remove `external: true`"
            " to let the deploy create it, or create it with `docker network create -d overlay"
            f" --attachable {quote(name)}`"
        )
    create = f"create it with `docker {kind} create {quote(name)} FILE`"
    if kind == "config":
        return f"replace `external: true` with `file: PATH`, or {create}"
    if not (app and secret_key):
        return create
    store = join(("shoal", "secret", "set", secret_key, "--app", app))
    return f"store it for this app with `{store}`. To share it between apps, {create}"


def with_network_names(spec: ServiceSpec, names: Mapping[str, str]) -> ServiceSpec:
    """Return a stored spec with network IDs replaced by names."""
    networks = tuple(
        replace(attachment, target=names.get(attachment.target, attachment.target))
        for attachment in spec.task_template.networks
    )
    return replace(spec, task_template=replace(spec.task_template, networks=networks))


def named(view: View, specs: Iterable[ServiceSpec]) -> list[ServiceSpec]:
    """Return stored specs with network IDs replaced by names."""
    names: dict[str, str] = {identity: name for name, identity in PREDEFINED_IDS.items()}
    names |= {network.id: network.name for network in view.networks()}
    return [with_network_names(spec, names) for spec in specs]


def without_platforms(spec: ServiceSpec) -> ServiceSpec:
    """Drop the platforms that a client copied from the image, which may change."""
    template = spec.task_template
    placement = template.placement and replace(template.placement, platforms=())
    return replace(spec, task_template=replace(template, placement=placement))


def with_force_update(spec: ServiceSpec, count: int) -> ServiceSpec:
    """Return the spec with a new `force_update` counter, which replaces all tasks."""
    return replace(spec, task_template=replace(spec.task_template, force_update=count))


def with_shared_volumes(spec: ServiceSpec) -> ServiceSpec:
    """Make replicas share their volumes by default, as with Docker Compose."""
    if not local_volumes(spec):
        return spec
    return replace(spec, labels={SHARE_VOLUMES: "true", **spec.labels})


def with_update_defaults(
    view: View,
    spec: ServiceSpec,
    present: Service | None,
    *,
    is_member: bool = False,
    written: UpdateConfig | None = None,
) -> ServiceSpec:
    """Default to zero-downtime updates with automatic rollback on failure.

    Two tasks of a cluster's member would have one identity, so it stops first. A service's own
    `update_config` gets only the default of `failure_action`. `written` is that config as the
    file has it, if `spec` already has Swarm's defaults.
    """
    # COMPAT(stored 0.3): A member from before 0.4 keeps its order for as long as it keeps its
    # tasks.
    if is_job(spec):
        return spec
    if (own := spec.update_config) is not None:
        if (written or own).failure_action or _stays_pausing(spec, present):
            return spec
        return replace(spec, update_config=_with_failure_action(view, spec, own, present))
    order = UpdateOrder.START_FIRST if can_overlap(spec) else UpdateOrder.STOP_FIRST
    if is_member and not is_on(spec.labels, OVERLAP) and not _stays_start_first(spec, present):
        order = UpdateOrder.STOP_FIRST
    default = default_update_config(order, FailureAction.ROLLBACK)
    update = _with_failure_action(view, spec, default, present)
    rollback = spec.rollback_config or default_update_config(order, FailureAction.PAUSE)
    return replace(spec, update_config=update, rollback_config=rollback)


def marked_as_written(spec: ServiceSpec, present: Service | None) -> ServiceSpec:
    """Spell out a default, if a user's start-first would otherwise pass for Shoal's own."""
    if not may_be_lone_worker(spec):
        return spec
    # COMPAT(stored 0.7): An unchanged project changes nothing.
    is_unmarked = present is not None and present.spec.rollback_config == DEFAULT_ROLLBACK
    if present is not None and is_unmarked and compare_specs(present.spec, spec)[0]:
        return spec
    return replace(spec, rollback_config=spelled_out(DEFAULT_ROLLBACK))


def _with_failure_action(
    view: View, spec: ServiceSpec, config: UpdateConfig, present: Service | None
) -> UpdateConfig:
    """Return a config with the default action: a rollback, except for a one-off command."""
    if present is not None and restart_rule(spec).condition is not RestartCondition.ANY:
        # The updater treats every early exit as a failure, even that of a one-off command.
        one_off = replace(config, failure_action=FailureAction.CONTINUE.value)
        is_new = present.spec.task_template != spec.task_template
        if update_rule(present.spec) == update_rule(replace(spec, update_config=one_off)) or (
            is_new and readiness_of(view, present).completed
        ):
            return one_off
    return replace(config, failure_action=FailureAction.ROLLBACK.value)


def _stays_pausing(spec: ServiceSpec, present: Service | None) -> bool:
    # COMPAT(stored 0.7): A service that got Swarm's default keeps it for as long as it keeps
    # its tasks, so that an unchanged project changes nothing.
    if present is None or update_rule(present.spec) != update_rule(spec):
        return False
    return compare_specs(present.spec, spec)[0]


def _stays_start_first(spec: ServiceSpec, present: Service | None) -> bool:
    if present is None or update_rule(present.spec).order is UpdateOrder.STOP_FIRST:
        return False
    return compare_specs(present.spec, spec)[0]


def keeping_one_off(spec: ServiceSpec, present: ServiceSpec) -> ServiceSpec:
    """Let an earlier spec exit during its update, if the service has turned out to run once."""
    if spec.update_config is None or restart_rule(spec).condition is RestartCondition.ANY:
        return spec
    one_off = replace(spec.update_config, failure_action=FailureAction.CONTINUE.value)
    return replace(spec, update_config=one_off) if present.update_config == one_off else spec


def as_one_off(spec: ServiceSpec) -> ServiceSpec:
    """Let a service exit during its update, unless it has an `update_config` of its own."""
    order = update_rule(spec).order
    is_default = spec.update_config == default_update_config(order, FailureAction.ROLLBACK)
    if not is_default or restart_rule(spec).condition is RestartCondition.ANY:
        return spec
    return replace(spec, update_config=default_update_config(order, FailureAction.CONTINUE))


def can_overlap(spec: ServiceSpec) -> bool:
    """Whether an old and a new task can run at once: they share no files, ports or devices."""
    template = spec.task_template
    reserved = template.resources.reservations if template.resources is not None else None
    return not (
        (written_mounts(spec) and not is_on(spec.labels, OVERLAP))
        or any(port.published_port for port in host_ports(spec))
        or "device" in run_options(spec.labels)
        or is_on_host_network(template)
        or has_fixed_address(spec)
        or (template.placement is not None and template.placement.max_replicas)
        or (reserved is not None and reserved.generic_resources)
    )
