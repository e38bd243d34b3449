"""Separates a service's replicas and restarts from the rest of its spec. Pure."""

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from shoal.model.autoscaling.manual import (
    scaled_by_hand,
    with_autoscaling_resumed,
    with_open_replicas,
    with_replicas,
)
from shoal.model.autoscaling.settings import MANUAL_LABEL
from shoal.model.defaults import Mode, mode_of, replicas_of
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec


def with_scale_of(spec: ServiceSpec, other: ServiceSpec) -> ServiceSpec:
    """Return the spec with the other's replicas, and its pause of autoscaling."""
    if mode_of(spec) is not Mode.REPLICATED or mode_of(other) is not Mode.REPLICATED:
        return spec
    if MANUAL_LABEL in other.labels:
        return scaled_by_hand(spec, replicas_of(other))
    if spec.mode == other.mode and MANUAL_LABEL not in spec.labels:
        return spec
    return with_autoscaling_resumed(with_replicas(spec, replicas_of(other)))


def is_same_spec(one: ServiceSpec | None, other: ServiceSpec | None) -> bool:
    """Whether two specs differ at most by scaling and restarts, also by the docker CLI."""
    if one is None or other is None:
        return False
    if one == other:
        return True
    return _outline(one) == _outline(other) and _unscaled(one) == _unscaled(other)


def are_same_specs(one: Mapping[str, ServiceSpec], other: Mapping[str, ServiceSpec]) -> bool:
    return one.keys() == other.keys() and all(is_same_spec(one[n], other[n]) for n in one)


def _outline(spec: ServiceSpec) -> tuple[object, ...]:
    """Return what tells most specs apart at little cost."""
    container = spec.task_template.container_spec or ContainerSpec()
    return mode_of(spec), container.image, sorted(container.env)


def _unscaled(spec: ServiceSpec) -> object:
    if mode_of(spec) is Mode.REPLICATED:
        spec = with_open_replicas(spec)
    container = spec.task_template.container_spec or ContainerSpec()
    mounts = tuple(sorted(container.mounts, key=lambda mount: mount.target))
    container = replace(container, mounts=mounts, env=())
    template = replace(spec.task_template, container_spec=container, force_update=0)
    return _without_empty_objects(msgspec.to_builtins(replace(spec, task_template=template)))


def _without_empty_objects(value: object) -> object:
    if not isinstance(value, dict):
        return value
    pruned = {key: _without_empty_objects(item) for key, item in value.items()}
    return {key: item for key, item in pruned.items() if item != {}}
