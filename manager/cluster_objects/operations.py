"""All operations on one cluster's objects, for the API. Built by `manager.daemon.wiring`."""

import random
from collections.abc import Callable
from functools import partial

from msgspec import Struct

from manager.audit.stored_log import StoredLog
from manager.ca.tokens import RandomBytes
from manager.cluster_objects.clock_reports import ClockReports
from manager.cluster_objects.cluster import ClusterSettings
from manager.cluster_objects.ingress.certificates import Certificates
from manager.cluster_objects.ingress.settings import IngressSwitch
from manager.cluster_objects.mesh_members import MeshMembers
from manager.cluster_objects.networks import Networks
from manager.cluster_objects.nodes import Nodes
from manager.cluster_objects.secrets_and_configs import Payloads
from manager.cluster_objects.services import Services
from manager.cluster_objects.store_writer import StoreWriter, WriteChecks
from manager.ingress.probes.service_probes import ProbeService
from manager.store.encryption import Sealer
from manager.store.kv import KV
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from manager.store.write_probe import probe_write
from shoal.common.clock import Clock
from shoal.model.ids import IdSource, NodeID
from shoal.model.traffic import Traffic, Watched


class RandomSources:
    """Sources of ids, random bytes and random numbers; tests pass predictable ones."""

    def __init__(self, ids: IdSource, random_bytes: RandomBytes, rng: random.Random) -> None:
        self.ids = ids
        self.random_bytes = random_bytes
        self.rng = rng


class OperationTools(Struct, frozen=True, kw_only=True):
    """What the operations use besides the store.

    Attributes:
        checks: returns the checks of roles. They use the operations, and so are built later.
        read_traffic: returns the load on a service.
        probe_service: requests a service's URLs and ports on the nodes.
    """

    clock: Clock
    random: RandomSources
    checks: Callable[[], WriteChecks]
    read_traffic: Callable[[Watched], Traffic]
    probe_service: ProbeService


class ClusterOperations:
    """The cluster operations that this manager offers to users.

    Args:
        me: this manager's node.
        store: the replicated store.
        memory: the copy of the store in memory; all reads use it.
        barrier: waits until memory is up to date with the store.
        sealer: encrypts with the cluster's data key.
    """

    def __init__(
        self,
        me: NodeID,
        store: KV,
        memory: Memory,
        barrier: ReadBarrier,
        sealer: Sealer,
        tools: OperationTools,
    ) -> None:
        clock, random_sources = tools.clock, tools.random
        self.me = me
        self.memory = memory
        self.barrier = barrier
        self.store_usage = store.usage
        self.probe_write = partial(probe_write, store, memory)
        self.sealer = sealer
        self.ids = random_sources.ids
        self.read_traffic = tools.read_traffic
        self.probe_service = tools.probe_service
        self._checks = tools.checks
        self.clock = clock
        self.clock_reports = ClockReports()
        self.audit = StoredLog(store, me, clock)
        self.writer = writer = StoreWriter(
            store, memory, barrier, self.ids, self.audit, tools.checks
        )
        self.services = Services(
            writer, memory, sealer, clock, random_sources.ids, random_sources.rng
        )
        self.certificates = Certificates(writer, memory, sealer, clock)
        self.ingress = IngressSwitch(writer, memory, self.services)
        self.nodes = Nodes(writer, memory, clock)
        self.mesh = MeshMembers(writer, memory, clock)
        self.settings = ClusterSettings(
            writer, memory, sealer, clock, random_sources.random_bytes
        )
        self.networks = Networks(writer, memory, clock, random_sources.ids)
        self.payloads = Payloads(writer, memory, sealer, clock, random_sources.ids)

    @property
    def checks(self) -> WriteChecks:
        return self._checks()
