"""Check whether a task's reservations fit on a node, and claim generic resources. Pure.

Called by the scheduler and the enforcer. Limits are not considered: they restrict a running
container, not its placement.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec
from msgspec import field

from shoal.model.errors import InvalidArgument
from shoal.model.formats.numbers import parse_integer
from shoal.model.spec.task import (
    DiscreteResource,
    GenericResource,
    NamedResource,
    Resources,
    TaskSpec,
)
from shoal.model.stored_causes import StoredCause, Why

NOTHING_RESERVED = Resources()
_NO_CPU = Why.NOT_ENOUGH("CPU")
_NO_MEMORY = Why.NOT_ENOUGH("memory")


class FreeResources(msgspec.Struct, kw_only=True):
    """A node's unreserved resources; `named` lists free named resources by kind."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    discrete: dict[str, int] = field(default_factory=dict)
    named: dict[str, list[str]] = field(default_factory=dict)


def reservations_of(spec: TaskSpec) -> Resources:
    """Return what a task reserves."""
    if spec.resources is None or spec.resources.reservations is None:
        return NOTHING_RESERVED
    return spec.resources.reservations


def parse_generic_resources(texts: Sequence[str]) -> tuple[GenericResource, ...]:
    """Parse the host setting `generic_resources`: entries `KIND=NAME` or `KIND=COUNT`.

    Raises:
        InvalidArgument: an entry has neither form, or a kind has both.
    """
    found: list[GenericResource] = []
    counted: dict[str, bool] = {}
    for text in texts:
        kind, _, value = text.partition("=")
        count = parse_integer(value)
        if (
            not kind
            or not value
            or counted.setdefault(kind, count is not None) != (count is not None)
        ):
            raise InvalidArgument(
                f"generic_resources: {text!r} is not KIND=NAME or KIND=COUNT, with one form"
                " per kind",
                field="generic_resources",
            )
        if count is None:
            named = NamedResource(kind=kind, value=value)
            found.append(GenericResource(named_resource_spec=named))
        else:
            discrete = DiscreteResource(kind=kind, value=count)
            found.append(GenericResource(discrete_resource_spec=discrete))
    return tuple(found)


def resource_environment(claimed: Iterable[GenericResource]) -> tuple[str, ...]:
    """Return a task's resources as variables: `DOCKER_RESOURCE_GPU=UUID1,UUID2`."""
    values: dict[str, list[str]] = {}
    for resource in claimed:
        spec = resource.named_resource_spec or resource.discrete_resource_spec
        if spec is not None:
            values.setdefault(spec.kind, []).append(str(spec.value))
    return tuple(f"DOCKER_RESOURCE_{k.upper()}={','.join(v)}" for k, v in values.items())


def free_generic_resources(
    has: Iterable[GenericResource],
    used_discrete: Mapping[str, int],
    used_named: Mapping[tuple[str, str], int],
) -> FreeResources:
    """Return the generic resources of a node that no task uses."""
    free = FreeResources()
    for resource in has:
        if resource.discrete_resource_spec is not None:
            kind, count = (
                resource.discrete_resource_spec.kind,
                resource.discrete_resource_spec.value,
            )
            free.discrete[kind] = free.discrete.get(kind, 0) + count
        if resource.named_resource_spec is not None:
            named = resource.named_resource_spec
            if not used_named.get((named.kind, named.value)):
                free.named.setdefault(named.kind, []).append(named.value)
    for kind, used in used_discrete.items():
        if kind in free.discrete:
            free.discrete[kind] -= used
    for names in free.named.values():
        names.sort()
    return free


def missing_resource(wanted: Resources, free: FreeResources) -> StoredCause | None:
    """Return why a reservation does not fit on a node; None if it fits."""
    if wanted.nano_cpus > free.nano_cpus:
        return _NO_CPU
    if wanted.memory_bytes > free.memory_bytes:
        return _NO_MEMORY
    if wanted.generic_resources:
        return _claim(wanted.generic_resources, free)[1]
    return None


def claim_generic(
    wanted: Iterable[GenericResource], free: FreeResources
) -> tuple[GenericResource, ...] | None:
    """Choose the generic resources that a task gets; None if there are not enough."""
    claimed, lack = _claim(wanted, free)
    return None if lack is not None else tuple(claimed)


def _claim(
    wanted: Iterable[GenericResource], free: FreeResources
) -> tuple[list[GenericResource], StoredCause | None]:
    discrete = dict(free.discrete)
    named = {kind: list(names) for kind, names in free.named.items()}
    claimed: list[GenericResource] = []
    for resource in wanted:
        got: list[GenericResource] | None = []
        kind = ""
        if resource.named_resource_spec is not None:
            kind = resource.named_resource_spec.kind
            got = _claim_name(kind, resource.named_resource_spec.value, named)
        elif resource.discrete_resource_spec is not None:
            kind = resource.discrete_resource_spec.kind
            got = _claim_count(kind, resource.discrete_resource_spec.value, discrete, named)
        if got is None:
            return [], Why.NOT_ENOUGH(kind)
        claimed.extend(got)
    return claimed, None


def _claim_name(
    kind: str, value: str, named: dict[str, list[str]]
) -> list[GenericResource] | None:
    if value not in named.get(kind, ()):
        return None
    named[kind].remove(value)
    return [GenericResource(named_resource_spec=NamedResource(kind=kind, value=value))]


def _claim_count(
    kind: str, count: int, discrete: dict[str, int], named: dict[str, list[str]]
) -> list[GenericResource] | None:
    """Claim `count` named resources of a kind, or reduce its discrete count; 0 always fits."""
    if not count:
        return []
    names = named.get(kind, [])
    if names:
        if len(names) < count:
            return None
        taken, named[kind] = names[:count], names[count:]
        return [
            GenericResource(named_resource_spec=NamedResource(kind=kind, value=name))
            for name in taken
        ]
    if discrete.get(kind, 0) < count:
        return None
    discrete[kind] -= count
    return [GenericResource(discrete_resource_spec=DiscreteResource(kind=kind, value=count))]
