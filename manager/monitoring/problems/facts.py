"""What a diagnosis needs to know beside the stored objects."""

from collections.abc import Mapping, Sequence
from datetime import datetime

from msgspec import Struct, field

from shoal.model.api.host_usage import HostUsage
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.ingress.api import RouteProblem
from shoal.model.ingress.certificates import CertificateStatus
from shoal.model.store_usage import StoreUsage


class TaskOutput(Struct, frozen=True, kw_only=True):
    """What a task's host knows of it.

    Attributes:
        health: how its last health check has failed; empty if it has not.
        is_failing: that failure counts, because the start period is over.
        is_passing: its last check has passed, perhaps only a trial ahead of the first.
    """

    logs: tuple[str, ...] = ()
    health: str = ""
    is_failing: bool = False
    is_passing: bool = False
    has_check: bool = False


class Facts(Struct, frozen=True, kw_only=True):
    """Without a `quorum`, `now` is when there last was one. `silent` hosts do not answer.

    `eager` is for people who look: they also want to know what is too early for an alert.
    """

    now: datetime
    eager: bool = False
    quorum: bool = True
    silent: frozenset[NodeID] = frozenset()
    long_silent: frozenset[NodeID] = frozenset()
    usages: Mapping[NodeID, HostUsage] = field(default_factory=dict)
    stores: Mapping[NodeID, StoreUsage] = field(default_factory=dict)
    outputs: Mapping[TaskID, TaskOutput] = field(default_factory=dict)
    loop_starts: Mapping[ServiceID, datetime] = field(default_factory=dict)
    certificates: Sequence[CertificateStatus] = ()
    routes: Sequence[RouteProblem] = ()
