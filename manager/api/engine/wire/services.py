"""Converts services into the JSON of `GET /services`. Pure."""

import msgspec

from manager.api.engine.wire.envelope import Json, envelope, instant
from manager.state.serving import TaskCounts
from shoal.common.engine_http.versions import MAXIMUM, Version
from shoal.model.autoscaling.manual import with_replicas
from shoal.model.defaults import is_job
from shoal.model.objects import Endpoint, Service
from shoal.model.spec.service import ServiceSpec, UpdateConfig
from shoal.model.spec.task import (
    ContainerSpec,
    DNSConfig,
    Placement,
    ResourceRequirements,
    RestartPolicy,
)

_SECOND = 1_000_000_000
_DEFAULT_UPDATE = UpdateConfig(
    parallelism=1, failure_action="pause", monitor=5 * _SECOND, order="stop-first"
)
_DEFAULT_RESTART = RestartPolicy(condition="any", delay=5 * _SECOND, max_attempts=0)
_GRACE = 10 * _SECOND


NETWORKS_IN_TEMPLATE: Version = (1, 44)
"""Since this API version, clients read networks in `TaskTemplate`, not in `Spec`."""


def service_json(
    service: Service,
    version: Version = MAXIMUM,
    *,
    defaults: bool = False,
    counts: TaskCounts | None = None,
    replicas: int | None = None,
) -> Json:
    """Return the service as a client of that API version expects it.

    With `defaults`, settings that the user left out are filled in. `counts` adds
    `ServiceStatus`. `replicas` replaces the spec's number, for an autoscaled service.
    """
    shown_spec = _with_old_networks if version < NETWORKS_IN_TEMPLATE else _unchanged
    out = envelope(service)
    spec = service.spec if replicas is None else with_replicas(service.spec, replicas)
    out["Spec"] = shown_spec(with_defaults(spec) if defaults else spec)
    if service.previous_spec is not None:
        out["PreviousSpec"] = shown_spec(service.previous_spec)
    out["Endpoint"] = _endpoint(service.endpoint, service.spec)
    if service.update_status is not None:
        status = service.update_status
        shown: Json = {"State": status.state.value, "StartedAt": status.started_at}
        if status.completed_at is not None:
            shown["CompletedAt"] = status.completed_at
        out["UpdateStatus"] = {**shown, "Message": status.message}
    if counts is not None:
        out["ServiceStatus"] = {
            "RunningTasks": counts.running,
            "DesiredTasks": counts.desired,
            "CompletedTasks": counts.completed,
        }
    if service.job_status is not None:
        out["JobStatus"] = {
            "JobIteration": {"Index": service.job_status.iteration},
            "LastExecution": instant(service.job_status.last_execution),
        }
    return out


def _unchanged(spec: ServiceSpec) -> ServiceSpec:
    return spec


def _with_old_networks(spec: ServiceSpec) -> ServiceSpec:
    return msgspec.structs.replace(spec, networks=spec.task_template.networks)


def _endpoint(endpoint: Endpoint, spec: ServiceSpec) -> Json:
    out: Json = {"Spec": spec.endpoint_spec or {}}
    if endpoint.ports:
        out["Ports"] = endpoint.ports
    if endpoint.virtual_ips:
        out["VirtualIPs"] = [
            {"NetworkID": ip.network_id, "Addr": ip.addr} for ip in endpoint.virtual_ips
        ]
    return out


def with_defaults(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with defaults filled in for omitted settings."""
    template = spec.task_template
    container = template.container_spec or ContainerSpec()
    if container.stop_grace_period is None:
        container = msgspec.structs.replace(container, stop_grace_period=_GRACE)
    if container.dns_config is None:
        container = msgspec.structs.replace(container, dns_config=DNSConfig())
    template = msgspec.structs.replace(
        template,
        container_spec=container,
        resources=template.resources or ResourceRequirements(),
        restart_policy=_restart(template.restart_policy),
        placement=template.placement or Placement(),
    )
    update = None if is_job(spec) else _DEFAULT_UPDATE
    return msgspec.structs.replace(
        spec,
        task_template=template,
        update_config=_with_monitor(spec.update_config) or update,
        rollback_config=_with_monitor(spec.rollback_config) or update,
    )


def _with_monitor(config: UpdateConfig | None) -> UpdateConfig | None:
    if config is None or config.monitor:
        return config
    return msgspec.structs.replace(config, monitor=_DEFAULT_UPDATE.monitor)


def _restart(policy: RestartPolicy | None) -> RestartPolicy:
    if policy is None:
        return _DEFAULT_RESTART
    return RestartPolicy(
        condition=policy.condition or "any",
        delay=policy.delay if policy.delay is not None else 5 * _SECOND,
        max_attempts=policy.max_attempts or 0,
        window=policy.window,
    )
