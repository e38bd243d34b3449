"""What a spec asks for, from the manual. The checks use none of the product's readers."""

import re

from msgspec import Struct

from shoal.model.objects import Node
from shoal.model.spec.service import ServiceSpec, UpdateConfig

_NANOSECONDS = 1e9
_SECONDS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600}
_FIXED = {"shoal.ipv4_address", "shoal.ipv6_address", "shoal.mac_address"}


class Pace(Struct, frozen=True):
    """The settings of an update or rollback. Times are in seconds."""

    parallelism: int
    delay: float
    deadline: float
    starts_first: bool


class Restarts(Struct, frozen=True):
    condition: str
    delay: float
    max_attempts: int


def is_job(spec: ServiceSpec) -> bool:
    return spec.mode.replicated_job is not None or spec.mode.global_job is not None


def is_replicated(spec: ServiceSpec) -> bool:
    return spec.mode.global_ is None and not is_job(spec)


def replicas_of(spec: ServiceSpec) -> int:
    mode = spec.mode.replicated
    return 1 if mode is None or mode.replicas is None else mode.replicas


def pace_of(spec: ServiceSpec, *, rollback: bool) -> Pace:
    config = (spec.rollback_config if rollback else spec.update_config) or UpdateConfig(
        parallelism=1
    )
    limit = re.findall(r"([\d.]+)(ms|s|m|h)", spec.labels.get("shoal.update.deadline", ""))
    deadline = sum(float(number) * _SECONDS[unit] for number, unit in limit)
    overlaps = spec.labels.get("shoal.update.overlap") == "true"
    asks = config.order == "start-first" or (overlaps and not config.order)
    template = spec.task_template
    has_volume = any(m.type == "volume" and m.source for m in template.container_spec.mounts)
    is_fixed = any(_FIXED.intersection(net.driver_opts or ()) for net in template.networks)
    return Pace(
        config.parallelism,
        config.delay / _NANOSECONDS,
        deadline or 300 + (config.monitor / _NANOSECONDS or 5),
        starts_first=asks and not is_fixed and (overlaps or not has_volume),
    )


def restarts_of(spec: ServiceSpec) -> Restarts:
    policy = spec.task_template.restart_policy
    condition = (policy and policy.condition) or "any"
    return Restarts(
        "on-failure" if condition == "any" and is_job(spec) else condition,
        5 if policy is None or policy.delay is None else policy.delay / _NANOSECONDS,
        (policy and policy.max_attempts) or 0,
    )


def host_ports(spec: ServiceSpec) -> set[tuple[str, int]]:
    ports = spec.endpoint_spec.ports if spec.endpoint_spec is not None else ()
    return {
        (port.protocol or "tcp", port.published_port)
        for port in ports
        if port.publish_mode == "host" and port.published_port
    }


def meets(node: Node, spec: ServiceSpec) -> bool:
    """Whether a node meets the placement constraints."""
    known = {"node.id": node.id, "node.hostname": node.hostname, "node.role": node.role.value}
    known |= {f"node.labels.{name}": value for name, value in node.spec.labels.items()}
    if node.description is not None:
        known |= {f"engine.labels.{k}": v for k, v in node.description.engine.labels.items()}
        known["node.platform.os"] = node.description.platform.os
    placement = spec.task_template.placement
    for text in placement.constraints if placement is not None else ():
        key, operator, value = (part.strip() for part in re.split("(==|!=)", text))
        assert key in known or ".labels." in key, f"the checks do not know {key}"
        if (known.get(key, "").lower() == value.lower()) is not (operator == "=="):
            return False
    return True
