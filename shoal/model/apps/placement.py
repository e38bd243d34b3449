"""Task placement chosen by `shoal deploy`; kept outside specs, so changes restart no task."""

from collections.abc import Mapping
from datetime import datetime
from enum import StrEnum

import msgspec
from msgspec import field

from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject


class PathUse(StrEnum):
    """How a host path limits the nodes of a service."""

    PINNED = "pinned"
    """Tasks run on the one node that has the data, or wait for it."""
    FOUND = "found"
    """Tasks run on any node that has the path."""
    PER_NODE = "per node"
    """Tasks run on any node, each with that node's own directory."""


class PathRule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The placement rule for a host path or device that a service mounts.

    Attributes:
        nodes: hostnames of the nodes that have the path or will create it. A pinned path has
            one node; if no node could be queried, none until a task starts.
        lacking: nodes without the path, which get no task. Nodes that join later are only a
            fallback for `nodes`, and never create the path.
        create: a missing directory is created on `nodes`; with `PER_NODE` on any node.
        must_exist: the project has `create_host_path: false`.
        renewed_at: when a deploy last let a pinned directory be created anew. Otherwise it is
            not created once a task has written to it.
    """

    path: str
    use: PathUse
    nodes: Mapping[NodeID, str] = field(default_factory=dict)
    lacking: tuple[NodeID, ...] = ()
    create: bool = False
    must_exist: bool = False
    renewed_at: datetime | None = None


class NodeGroup(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """Services that must run on the same node.

    Attributes:
        linked: the members that share a volume or a pinned path with another one.
        is_settled: the node has a task or data of the group, so it is required, not just
            preferred.
        is_preference: the node always stays a preference, never a requirement.
        left: the down or drained node that the services moved from. The next deploy that
            replaces their tasks moves loopback ports back there.
    """

    services: tuple[str, ...]
    node_id: NodeID
    linked: tuple[str, ...] = ()
    is_settled: bool = False
    is_preference: bool = False
    left: NodeID | None = None


class AppPlacement(KeyedObject, frozen=True, kw_only=True, gc=False):
    """An app's placement, keyed by app name. Services have their full names.

    Attributes:
        paths: by service. Pins outlive their mounts and services, for rollbacks.
        planned_at: when a deploy last changed the record.
        is_removed: the app was removed; only its pins are kept, for a later deploy.
    """

    table = "app-placement"
    app: str
    planned_at: datetime
    paths: Mapping[str, tuple[PathRule, ...]] = field(default_factory=dict)
    groups: tuple[NodeGroup, ...] = ()
    is_removed: bool = False

    def group_of(self, service: str) -> NodeGroup | None:
        return next((group for group in self.groups if service in group.services), None)
