"""Advances a CA rotation while this manager is the leader.

The steps are in `manager.ca.rotation_steps`. A node that is down blocks the rotation until it
returns or is removed, because finishing would lock it out.
"""

import structlog
from msgspec.structs import replace

from manager.ca import rotation_steps
from manager.ca.cluster_secrets import open_secrets, seal_secrets
from manager.ca.tokens import RandomBytes
from manager.state.ca_trust import outdated_nodes
from manager.store.commit import Commit
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.clock import Clock, monotonic
from shoal.common.cluster.certificate_renewal import FOLLOW_SECONDS
from shoal.model.changes import Group, Update
from shoal.model.objects import Cluster

_log = structlog.get_logger(__name__)

_SETTLE_SECONDS = 1.5 * FOLLOW_SECONDS
"""Delay between steps, since a manager loads a new certificate later than its agent."""


class RootRotation:
    """Waits until all nodes have completed a step, then starts the next one."""

    def __init__(
        self,
        memory: Memory,
        commit: Commit,
        sealer: Sealer,
        clock: Clock,
        random_bytes: RandomBytes,
    ) -> None:
        self._memory = memory
        self._commit = commit
        self._sealer = sealer
        self._clock = clock
        self._random_bytes = random_bytes
        self._settling: Cluster | None = None
        self._settled_at = 0.0

    async def reconcile(self) -> float | None:
        cluster, now = self._cluster_if_step_done(), monotonic()
        if cluster != self._settling:
            self._settling, self._settled_at = cluster, now + _SETTLE_SECONDS
        if cluster is None:
            return None
        if now < self._settled_at:
            return self._settled_at - now
        await self._take_next_step(cluster)
        self._settling = None
        return 0.0

    def _cluster_if_step_done(self) -> Cluster | None:
        """Return the cluster if a rotation is running and all nodes completed this step."""
        cluster = self._memory.cluster()
        if cluster is None or not cluster.next_root:
            return None
        outdated = outdated_nodes(cluster, self._memory.nodes())
        if outdated:
            names = ", ".join(node.id for node in outdated[:10])
            _log.info("CA rotation waits for nodes", step=cluster.rotation.value, nodes=names)
            return None
        return cluster

    async def _take_next_step(self, cluster: Cluster) -> None:
        secrets = open_secrets(self._sealer, cluster.id, cluster.sealed)
        changed, changed_secrets = rotation_steps.next_step(
            cluster, secrets, self._random_bytes
        )
        sealed = seal_secrets(self._sealer, cluster.id, changed_secrets)
        changed = replace(changed, sealed=sealed, updated_at=self._clock.now())
        outcome = await self._commit.write([Group((Update(changed),), "CA rotation continues")])
        if not outcome.conflicts:
            _log.info("CA rotation continues", step=changed.rotation.value or "done")
