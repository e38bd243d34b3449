"""The label behind `x-shoal-cluster`. Pure."""

import re
from collections.abc import Mapping

from shoal.model.spec.service import ServiceSpec

CLUSTER_KEY = "x-shoal-cluster"
CLUSTER_LABEL = "io.shoal.cluster"
"""Service label (`NAME`): The service's [member
group](docs/reference/clustered-software.md#members-of-a-cluster) in its app, or `false` for
none. Set by `x-shoal-cluster`.
"""
NO_GROUP = "false"
_NAME = re.compile(r"[a-z0-9][a-z0-9_.-]{0,62}")


def declared_group(labels: Mapping[str, str]) -> str:
    """Return the name of a service's member group, `NO_GROUP`, or "" if it declares neither."""
    text = labels.get(CLUSTER_LABEL, "")
    return "" if cluster_correction(text) else text.strip().lower()


def has_member_replicas(spec: ServiceSpec) -> bool:
    """Whether a service's replicas are members: it says so, or numbers their host names."""
    container, group = spec.task_template.container_spec, declared_group(spec.labels)
    is_numbered = container is not None and ".Task.Slot" in container.hostname
    return group != NO_GROUP and bool(group or is_numbered)


def cluster_correction(text: str) -> str:
    """Return the error message for a value of the label, or "" if it is valid."""
    name = text.strip().lower()
    if name != "true" and _NAME.fullmatch(name):
        return ""
    return f"expected a name that all members share, such as etcd, or {NO_GROUP}"
