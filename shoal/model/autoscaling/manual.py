"""A user's `scale` of an autoscaled service, which pauses autoscaling. Pure."""

from msgspec.structs import replace

from shoal.model.autoscaling.settings import MANUAL_LABEL, scale_settings
from shoal.model.defaults import replicas_of
from shoal.model.spec.service import Replicated, ServiceMode, ServiceSpec


def with_replicas(spec: ServiceSpec, replicas: int) -> ServiceSpec:
    """Return the spec with another number of replicas, and its labels unchanged."""
    return replace(spec, mode=ServiceMode(replicated=Replicated(replicas=replicas)))


def scaled_by_hand(spec: ServiceSpec, replicas: int) -> ServiceSpec:
    """Return the spec with a number that a user has chosen, which autoscaling leaves alone."""
    if scale_settings(spec) is not None:
        spec = replace(spec, labels={**spec.labels, MANUAL_LABEL: "true"})
    return with_replicas(spec, replicas)


def with_autoscaling_resumed(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec without a user's override; autoscaling continues from its number."""
    if (settings := scale_settings(spec)) is None:
        return spec
    return with_replicas(with_open_replicas(spec), settings.awake(replicas_of(spec)))


def with_open_replicas(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec without a number and without an override; a deploy then chooses them."""
    labels = {name: value for name, value in spec.labels.items() if name != MANUAL_LABEL}
    return replace(spec, labels=labels, mode=ServiceMode(replicated=Replicated()))
