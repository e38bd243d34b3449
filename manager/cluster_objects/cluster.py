"""The settings of the cluster: its spec, join tokens, unlock key and CA.

`init` and `join` are in `manager.nodes.membership`, because they start a manager.
"""

import base64
from functools import lru_cache

import msgspec
from cryptography.hazmat.primitives import serialization

from manager.ca.authority import ClusterAuthority
from manager.ca.cluster_secrets import ClusterSecrets, open_secrets, seal_secrets
from manager.ca.rotation_steps import (
    check_custom_ca,
    issuer_pem,
    start_rotation,
)
from manager.ca.tokens import RandomBytes, new_token
from manager.cluster_objects.store_writer import StoreWriter
from manager.state.ca_trust import outdated_nodes
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.common.pki.certificates import load_chain
from shoal.common.pki.unlock_key import KEY_BYTES, format_unlock_key
from shoal.model.changes import Group, Update
from shoal.model.errors import Conflict
from shoal.model.objects import Cluster, Node
from shoal.model.spec.cluster import ClusterSpec
from shoal.model.validate.cluster import check_cluster
from shoal.model.validate.spec_errors import failed_precondition, out_of_sequence


class RotateFlags(msgspec.Struct, frozen=True, kw_only=True):
    """The secrets to replace together with an update."""

    worker_token: bool = False
    manager_token: bool = False
    unlock_key: bool = False


class TLSInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The current CA: certificate in PEM; subject and public key in DER, as base64."""

    trust_root: str = ""
    issuer_subject: str = ""
    issuer_public_key: str = ""


class ClusterSettings:
    """Reads and changes the cluster object."""

    def __init__(
        self,
        writer: StoreWriter,
        memory: Memory,
        sealer: Sealer,
        clock: Clock,
        random_bytes: RandomBytes,
    ) -> None:
        self._writer = writer
        self._memory = memory
        self._sealer = sealer
        self._clock = clock
        self._random_bytes = random_bytes

    def secrets(self) -> ClusterSecrets:
        """Return the cluster's tokens and keys, decrypted."""
        cluster = self._memory.loaded_cluster()
        return open_secrets(self._sealer, cluster.id, cluster.sealed)

    def unlock_key(self) -> str:
        """Return the key that unlocks managers, or "" without autolock."""
        return self.secrets().unlock_key

    def unlock(self) -> None:
        """Always refuse: a manager that can serve this request is not locked."""
        raise Conflict("swarm is not locked")

    async def update(self, spec: ClusterSpec, version: int, rotate: RotateFlags) -> None:
        """Replace the cluster spec, and rotate the secrets that `rotate` selects."""
        check_cluster(spec)

        def decide() -> tuple[Group, None]:
            cluster = self._memory.loaded_cluster()
            if version != cluster.version:
                raise out_of_sequence()
            present = open_secrets(self._sealer, cluster.id, cluster.sealed)
            secrets = self._rotated_secrets(cluster, present, spec, rotate)
            changed, secrets = self._with_new_ca(cluster, spec, secrets)
            if secrets != present:
                sealed = seal_secrets(self._sealer, cluster.id, secrets)
                changed = msgspec.structs.replace(changed, sealed=sealed)
            changed = msgspec.structs.replace(
                changed, spec=_stored_spec(spec, cluster.spec), updated_at=self._clock.now()
            )
            return Group((Update(changed),), "cluster updated"), None

        await self._writer.write(decide)

    def _with_new_ca(
        self, cluster: Cluster, spec: ClusterSpec, secrets: ClusterSecrets
    ) -> tuple[Cluster, ClusterSecrets]:
        """Return cluster and secrets, with a CA rotation started if the spec asks for one."""
        wanted, now = spec.ca_config, self._clock.now()
        if wanted.signing_ca_cert:
            new_ca = ClusterAuthority(
                wanted.signing_ca_cert.encode(), wanted.signing_ca_key.encode()
            )
            check_custom_ca(new_ca, now)
        elif wanted.force_rotate != cluster.spec.ca_config.force_rotate:
            new_ca = ClusterAuthority.create(now)
        else:
            return cluster, secrets
        if cluster.next_root:
            left = len(outdated_nodes(cluster, self._memory.nodes()))
            raise failed_precondition(
                f"a CA rotation is already in progress, and {left} nodes do not have the new"
                " CA yet: wait for them, or remove those that are lost"
            )
        return start_rotation(cluster, secrets, new_ca)

    def _rotated_secrets(
        self, cluster: Cluster, secrets: ClusterSecrets, spec: ClusterSpec, rotate: RotateFlags
    ) -> ClusterSecrets:
        changes: dict[str, str] = {}
        for field, wanted in (
            ("worker_token", rotate.worker_token),
            ("manager_token", rotate.manager_token),
        ):
            if wanted:
                changes[field] = self._new_token(cluster)
        if not spec.encryption_config.auto_lock_managers:
            changes["unlock_key"] = ""
        elif rotate.unlock_key or not secrets.unlock_key:
            changes["unlock_key"] = format_unlock_key(self._random_bytes(KEY_BYTES))
        return msgspec.structs.replace(secrets, **changes)

    def _new_token(self, cluster: Cluster) -> str:
        if not cluster.root_ca:
            raise failed_precondition("the cluster has no CA that a join token could name")
        root = load_chain(cluster.root_ca.encode(), what="root certificate")[0]
        return str(new_token(root, self._random_bytes))


def _stored_spec(spec: ClusterSpec, before: ClusterSpec) -> ClusterSpec:
    """Return the spec as it is stored.

    A custom CA certificate and key are omitted: they are stored encrypted. If no certificate
    validity is given, the current one is kept, because 0 would mean certificates that have
    already expired.
    """
    ca = msgspec.structs.replace(
        spec.ca_config,
        signing_ca_cert="",
        signing_ca_key="",
        node_cert_expiry=spec.ca_config.node_cert_expiry or before.ca_config.node_cert_expiry,
    )
    return msgspec.structs.replace(spec, ca_config=ca)


def cluster_tls(cluster: Cluster) -> TLSInfo:
    """Return the current signing CA, with the root that join tokens reference."""
    signing = tls_info(cluster.next_root or cluster.root_ca)
    return msgspec.structs.replace(signing, trust_root=cluster.root_ca)


def node_tls(cluster: Cluster, node: Node) -> TLSInfo:
    """Return the CA that signed the node's certificate, according to the node's report.

    `trust_root` is empty if the node does not trust all current roots yet.
    """
    issued = tls_info(issuer_pem(cluster, node))
    trusted = cluster.root_ca if node.trust in ("", cluster.trust) else ""
    return msgspec.structs.replace(issued, trust_root=trusted)


@lru_cache(maxsize=8)
def tls_info(root_ca: str) -> TLSInfo:
    """Return the public details of a root certificate."""
    if not root_ca:
        return TLSInfo()
    root = load_chain(root_ca.encode(), what="root certificate")[0]
    key = root.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return TLSInfo(
        trust_root=root_ca,
        issuer_subject=base64.b64encode(root.subject.public_bytes()).decode(),
        issuer_public_key=base64.b64encode(key).decode(),
    )
