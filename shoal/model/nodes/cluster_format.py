"""The stored record of the cluster's store format (docs/design/versions.md)."""

from shoal.model.objects import KeyedObject
from shoal.model.releases import Format

CLUSTER_FORMAT = "cluster"
"""The key of the single `ClusterFormat` record."""


class ClusterFormat(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The format to which the cluster was upgraded; absent before the first format upgrade."""

    table = "format"
    format: Format = Format()
    # COMPAT(stored 0.7): Earlier versions wrote this text, which nothing reads.
    rotation: str = ""
