"""Fills in the defaults of a service spec before it is stored. Pure.

It adds only the values that Docker stores too. The defaults that orchestrators apply to other
unset fields are in `shoal.model.defaults`.
"""

from msgspec.structs import replace

from shoal.model.container import Mount
from shoal.model.defaults import endpoint_of, is_host_port, job_size
from shoal.model.objects import Endpoint
from shoal.model.spec.service import (
    EndpointSpec,
    PortConfig,
    Replicated,
    ReplicatedJob,
    ServiceMode,
    ServiceSpec,
    UpdateConfig,
)
from shoal.model.spec.task import RestartPolicy, TaskSpec
from shoal.model.states import FailureAction, RestartCondition, UpdateOrder

_Target = tuple[str, str, int, str]
"""A published port's name, protocol, target port and mode; not always unique."""


def as_swarm_reads(spec: ServiceSpec) -> ServiceSpec:
    """Normalize the values that Swarm accepts in several spellings.

    These are the case of a protocol, publish mode, mount type or propagation; a mount without a
    type, which is a bind; and -1 for no process limit.
    """
    template, endpoint = spec.task_template, spec.endpoint_spec
    if (container := template.container_spec) is not None:
        container = replace(container, mounts=tuple(map(_mount, container.mounts)))
    if (resources := template.resources) and resources.limits and resources.limits.pids == -1:
        resources = replace(resources, limits=replace(resources.limits, pids=0))
    if endpoint is not None:
        ports = (
            replace(
                port, protocol=port.protocol.lower(), publish_mode=port.publish_mode.lower()
            )
            for port in endpoint.ports
        )
        endpoint = replace(endpoint, ports=tuple(ports))
    template = replace(template, container_spec=container, resources=resources)
    return replace(spec, task_template=template, endpoint_spec=endpoint)


def _mount(mount: Mount) -> Mount:
    if (bind := mount.bind_options) is not None:
        bind = replace(bind, propagation=bind.propagation.lower())
    return replace(mount, type=mount.type.lower() or "bind", bind_options=bind)


def canonical_service(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with defaults for mode, replicas, runtime, updates and ports."""
    template = _template(spec.task_template)
    if not template.networks:
        template = replace(template, networks=spec.networks)
    return replace(
        spec,
        mode=_mode(spec.mode),
        networks=(),
        task_template=template,
        update_config=_update(spec.update_config),
        rollback_config=_update(spec.rollback_config),
        endpoint_spec=_endpoint(spec.endpoint_spec),
    )


def _update(config: UpdateConfig | None) -> UpdateConfig | None:
    if config is None:
        return None
    return replace(
        config,
        failure_action=config.failure_action or FailureAction.PAUSE.value,
        order=config.order or UpdateOrder.STOP_FIRST.value,
    )


def _restart(policy: RestartPolicy | None) -> RestartPolicy | None:
    if policy is None:
        return None
    return replace(
        policy,
        condition=policy.condition or RestartCondition.ANY.value,
        max_attempts=policy.max_attempts or 0,
    )


def _mode(mode: ServiceMode) -> ServiceMode:
    if mode == ServiceMode() or (
        mode.replicated is not None and mode.replicated.replicas is None
    ):
        return ServiceMode(replicated=Replicated(replicas=1))
    if mode.replicated_job is not None:
        size = job_size(ServiceSpec(mode=mode))
        return ServiceMode(
            replicated_job=ReplicatedJob(
                max_concurrent=size.concurrent, total_completions=size.completions
            )
        )
    return mode


def _template(template: TaskSpec) -> TaskSpec:
    container = template.container_spec
    if container is not None and not container.isolation:
        container = replace(container, isolation="default")
    return replace(
        template,
        container_spec=container,
        restart_policy=_restart(template.restart_policy),
        runtime=template.runtime or "container",
    )


def _endpoint(endpoint: EndpointSpec | None) -> EndpointSpec | None:
    if endpoint is None:
        return None
    ports = tuple(_port(port) for port in endpoint.ports)
    return EndpointSpec(mode=endpoint.mode or "vip", ports=ports)


def _port(port: PortConfig) -> PortConfig:
    return replace(
        port, protocol=port.protocol or "tcp", publish_mode=port.publish_mode or "ingress"
    )


def updated_endpoint(spec: ServiceSpec, before: Endpoint) -> Endpoint:
    """Return the service's endpoint with the ports of a new spec, which reserves them.

    A port without a published number keeps its current one, or is omitted until the allocator
    assigns one. The allocator also updates `Endpoint.spec`.
    """
    wanted = endpoint_of(spec).ports
    named = {port.published_port for port in wanted}
    had: dict[_Target, list[int]] = {}
    for port in before.ports:
        if port.published_port not in named:
            had.setdefault(_target(port), []).append(port.published_port)
    known = []
    for port in wanted:
        if port.published_port or is_host_port(port):
            known.append(port)
        elif numbers := had.get(_target(port)):
            known.append(replace(port, published_port=numbers.pop(0)))
    return replace(before, ports=tuple(known))


def _target(port: PortConfig) -> _Target:
    return (port.name, port.protocol, port.target_port, port.publish_mode)
