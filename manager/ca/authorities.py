"""Reads the cluster's CAs and join tokens from the stored cluster object."""

from datetime import timedelta

from manager.ca import rotation_steps
from manager.ca.authority import ClusterAuthority, EtcdAuthority, Subject
from manager.ca.cluster_secrets import ClusterSecrets, open_secrets
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.pki.certificates import Role
from shoal.model.objects import Cluster, Node


class Authorities:
    """The cluster's current CAs and join tokens, read from memory."""

    def __init__(self, memory: Memory, sealer: Sealer) -> None:
        self._memory = memory
        self._sealer = sealer
        self._opened: tuple[int, ClusterSecrets] | None = None

    def cluster(self) -> Cluster:
        return self._memory.loaded_cluster()

    def secrets(self) -> ClusterSecrets:
        """Return the cluster's secrets; they are decrypted once per version."""
        cluster = self.cluster()
        if self._opened is None or self._opened[0] != cluster.guard:
            secrets = open_secrets(self._sealer, cluster.id, cluster.sealed)
            self._opened = (cluster.guard, secrets)
        return self._opened[1]

    def root(self) -> ClusterAuthority:
        return rotation_steps.signing_ca(self.cluster(), self.secrets())

    def roots_pem(self) -> bytes:
        return rotation_steps.roots_pem(self.cluster())

    def etcd(self) -> EtcdAuthority:
        return EtcdAuthority(self.cluster().etcd_ca.encode(), self.secrets().etcd_ca_key)

    def lifetime(self) -> timedelta:
        """Return how long node certificates are valid."""
        return timedelta(microseconds=self.cluster().spec.ca_config.node_cert_expiry / 1000)

    def subject(self, node: Node) -> Subject:
        """Return the subject of the node's next certificate, with its desired role."""
        addresses = {node.addr, node.joined_from} - {""}
        return Subject(
            node_id=node.id,
            role=Role(node.assigned_role.value),
            cluster_id=self.cluster().id,
            addresses=tuple(sorted(addresses)),
        )
