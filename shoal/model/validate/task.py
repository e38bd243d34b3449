"""Validate a task template: resources, restart policy, placement, log driver. Pure.

Called by `service`. The container spec is checked by `container`.
"""

from collections.abc import Mapping, Sequence

from shoal.model.apps.warnings import Notice
from shoal.model.errors import InvalidArgument
from shoal.model.services.constraints import parse
from shoal.model.spec.network import is_alias
from shoal.model.spec.task import (
    GenericResource,
    Limit,
    LogDriver,
    NetworkAttachmentConfig,
    Placement,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    TaskSpec,
)
from shoal.model.states import RestartCondition
from shoal.model.validate.container import check_container
from shoal.model.validate.container_settings import check_logging, is_docker_network_option
from shoal.model.validate.spec_errors import SWARM_WORDING, invalid, unimplemented

MIN_NANO_CPUS = 1_000_000
MIN_MEMORY = 4 << 20
_NO_PLUGINS = "plugins as services are not supported: use the node label shoal.plugins"
_TEMPLATE = "TaskTemplate"
_SPREAD_PREFIXES = ("node.labels.", "engine.labels.")


def check_task(spec: TaskSpec, service_name: str, labels: Mapping[str, str]) -> None:
    """Refuse an invalid or unsupported task template."""
    _check_runtime(spec)
    if spec.container_spec is None:
        raise invalid(
            f"{_TEMPLATE}.ContainerSpec",
            "mismatched Runtime and *Spec fields: TaskTemplate.ContainerSpec must be given",
        )
    check_container(spec.container_spec, service_name, labels)
    if spec.resources is not None:
        _check_resources(spec.resources)
    if spec.restart_policy is not None:
        _check_restart(spec.restart_policy)
    if spec.placement is not None:
        _check_placement(spec.placement)
    if spec.log_driver is not None:
        _check_log_driver(spec.log_driver)
    if spec.force_update < 0:
        raise invalid(f"{_TEMPLATE}.ForceUpdate", f"must not be negative: {spec.force_update}")
    check_networks(spec.networks, f"{_TEMPLATE}.Networks")


def _check_runtime(spec: TaskSpec) -> None:
    if spec.plugin_spec is not None:
        raise unimplemented(f"{_TEMPLATE}.PluginSpec", _NO_PLUGINS)
    if spec.runtime == "plugin":
        raise unimplemented(f"{_TEMPLATE}.Runtime", _NO_PLUGINS)
    if spec.network_attachment_spec is not None:
        raise invalid(
            f"{_TEMPLATE}.NetworkAttachmentSpec",
            "a service cannot be made of a network attachment",
        )
    if spec.runtime not in ("", "container"):
        raise invalid(
            f"{_TEMPLATE}.Runtime", f"unsupported runtime {spec.runtime!r}: it is container"
        )


def check_networks(networks: Sequence[NetworkAttachmentConfig], path: str) -> None:
    """Refuse networks without name or id, and aliases that DNS cannot resolve."""
    for position, network in enumerate(networks):
        if not network.target:
            raise invalid(f"{path}[{position}].Target", "a network's name or id must be given")
        for name in filter(is_docker_network_option, network.driver_opts):
            raise unimplemented(
                f"{path}[{position}].DriverOpts",
                f"{name!r}: this endpoint option is not supported for tasks yet",
            )
        for index, alias in enumerate(network.aliases):
            if not is_alias(alias):
                raise invalid(
                    f"{path}[{position}].Aliases[{index}]",
                    f"{alias!r} is not valid as a host name",
                )


def _check_resources(resources: ResourceRequirements) -> None:
    path = f"{_TEMPLATE}.Resources"
    if resources.limits is not None:
        _check_amounts(resources.limits, f"{path}.Limits")
        if resources.limits.pids < 0:
            raise invalid(
                f"{path}.Limits.Pids", f"must not be negative: {resources.limits.pids}"
            )
    if resources.reservations is not None:
        _check_amounts(resources.reservations, f"{path}.Reservations")
        for position, generic in enumerate(resources.reservations.generic_resources):
            _check_generic(generic, f"{path}.Reservations.GenericResources[{position}]")
    _check_swap(resources, path)


def _check_swap(resources: ResourceRequirements, path: str) -> None:
    swap, swappiness = resources.swap_bytes, resources.memory_swappiness
    if swap is not None:
        if swap < -1:
            raise invalid(f"{path}.SwapBytes", f"must be -1 (no limit) or more, not {swap}")
        if resources.limits is None or not resources.limits.memory_bytes:
            raise invalid(f"{path}.SwapBytes", "memory must be limited too: Limits.MemoryBytes")
    if swappiness is not None and not -1 <= swappiness <= 100:
        raise invalid(f"{path}.MemorySwappiness", f"must be 0 to 100, or -1, not {swappiness}")


def _check_amounts(amounts: Limit | Resources, path: str) -> None:
    if amounts.nano_cpus and amounts.nano_cpus < MIN_NANO_CPUS:
        raise invalid(
            f"{path}.NanoCPUs",
            f"invalid cpu value {amounts.nano_cpus / 1e9:g}: Must be at least 0.001",
        )
    if amounts.memory_bytes and amounts.memory_bytes < MIN_MEMORY:
        raise invalid(
            f"{path}.MemoryBytes",
            f"invalid memory value {amounts.memory_bytes}: Must be at least 4MiB",
        )


def _check_generic(generic: GenericResource, path: str) -> None:
    named, discrete = generic.named_resource_spec, generic.discrete_resource_spec
    if named is not None:
        if not (named.kind and named.value):
            raise invalid(f"{path}.NamedResourceSpec", "Kind and Value must be given")
        if discrete is None:
            return
        raise invalid(path, "give either NamedResourceSpec or DiscreteResourceSpec")
    if discrete is None:
        raise invalid(f"{path}.DiscreteResourceSpec", "must be given")
    if not discrete.kind:
        raise invalid(f"{path}.DiscreteResourceSpec.Kind", "must be given")
    if discrete.value < 0:
        raise invalid(
            f"{path}.DiscreteResourceSpec.Value", f"must not be negative: {discrete.value}"
        )


def _check_restart(policy: RestartPolicy) -> None:
    path = f"{_TEMPLATE}.RestartPolicy"
    known = tuple(RestartCondition)
    if policy.condition and policy.condition not in known:
        raise invalid(
            f"{path}.Condition",
            f'invalid RestartCondition: "{policy.condition}" is not one of {", ".join(known)}',
        )
    for name, word, value in (
        ("Delay", "restart-delay", policy.delay),
        ("MaxAttempts", "restart-max-attempts", policy.max_attempts),
        ("Window", "restart-window", policy.window),
    ):
        if value is not None and value < 0:
            raise invalid(f"{path}.{name}", f"{word} cannot be negative: {value}")


def _check_placement(placement: Placement) -> None:
    path = f"{_TEMPLATE}.Placement"
    for position, expression in enumerate(placement.constraints):
        _check_constraint(expression, f"{path}.Constraints[{position}]")
    for position, preference in enumerate(placement.preferences):
        below = f"{path}.Preferences[{position}].Spread"
        if preference.spread is None:
            raise invalid(below, "must be given: spread is the only strategy")
    if placement.max_replicas < 0:
        raise invalid(f"{path}.MaxReplicas", f"must not be negative: {placement.max_replicas}")


def task_warnings(spec: TaskSpec) -> tuple[Notice, ...]:
    """Return warnings for settings that are accepted, as in Docker, but have no effect."""
    preferences = spec.placement.preferences if spec.placement is not None else ()
    return tuple(
        Notice(
            f"{preference.spread.spread_descriptor!r} is neither node.labels.NAME nor "
            "engine.labels.NAME: nothing is spread by it",
            f"{_TEMPLATE}.Placement.Preferences[{position}].Spread.SpreadDescriptor",
        )
        for position, preference in enumerate(preferences)
        if preference.spread is not None and not _is_label(preference.spread.spread_descriptor)
    )


def _is_label(descriptor: str) -> bool:
    return any(
        descriptor.lower().startswith(prefix) and len(descriptor) > len(prefix)
        for prefix in _SPREAD_PREFIXES
    )


def _check_constraint(expression: str, path: str) -> None:
    try:
        parse(expression)
    except InvalidArgument as error:
        raise invalid(path, str(error)) from error


def _check_log_driver(driver: LogDriver) -> None:
    path = f"{_TEMPLATE}.LogDriver"
    paths = (f"{path}.Name", f"{path}.Options")
    check_logging(driver.name, driver.options, paths, SWARM_WORDING)
