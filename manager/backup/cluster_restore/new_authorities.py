"""Gives a recreated cluster its own CAs and join tokens, so that neither trusts the other."""

from datetime import datetime

from msgspec.structs import replace

from manager.ca.authority import ClusterAuthority, EtcdAuthority
from manager.ca.cluster_secrets import ClusterSecrets, open_secrets, seal_secrets
from manager.ca.rotation_steps import single_root_trust
from manager.ca.tokens import new_tokens
from manager.store.encryption import Sealer
from shoal.common.random_values import random_bytes
from shoal.model.objects import Cluster
from shoal.model.states import RotationStep


def with_new_authorities(cluster: Cluster, sealer: Sealer, now: datetime) -> Cluster:
    """Keep only the unlock key of the cluster's secrets."""
    root, etcd = ClusterAuthority.create(now), EtcdAuthority.create(now)
    tokens = new_tokens(root.root, random_bytes)
    secrets = ClusterSecrets(
        ca_key=root.key_pem,
        etcd_ca_key=etcd.key_pem,
        worker_token=str(tokens.worker),
        manager_token=str(tokens.manager),
        unlock_key=open_secrets(sealer, cluster.id, cluster.sealed).unlock_key,
    )
    return replace(
        cluster,
        updated_at=now,
        root_ca=root.roots_pem.decode(),
        trust=single_root_trust(root.root),
        next_root="",
        rotation=RotationStep.NONE,
        etcd_ca=etcd.roots_pem.decode(),
        sealed=seal_secrets(sealer, cluster.id, secrets),
    )
