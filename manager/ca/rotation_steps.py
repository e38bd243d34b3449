"""The steps of a CA rotation, during which all nodes keep trusting each other.

First all nodes add the new root to their trusted roots; then all get certificates signed by it.
Finally the old root and its key are deleted, both join tokens are replaced, and nodes fetch the
shorter list of roots. `Cluster.trust` is a fingerprint of the issuer and roots that a node must
have; a node with a different fingerprint renews its certificate. Pure, except for creating
tokens. Used by `manager.ca.root_rotation` and `manager.cluster_objects.cluster`.
"""

from datetime import datetime, timedelta
from functools import lru_cache

from cryptography import x509
from msgspec.structs import replace

from manager.ca.authority import ClusterAuthority
from manager.ca.cluster_secrets import ClusterSecrets
from manager.ca.tokens import RandomBytes, new_tokens
from shoal.common.pki.certificates import load_chain, trust_fingerprint
from shoal.model.errors import InvalidArgument
from shoal.model.objects import Cluster, Node
from shoal.model.states import RotationStep

MIN_VALIDITY = timedelta(days=365)


def start_rotation(
    cluster: Cluster, secrets: ClusterSecrets, new_ca: ClusterAuthority
) -> tuple[Cluster, ClusterSecrets]:
    """Return the cluster and its secrets with a rotation to `new_ca` started."""
    changed = replace(cluster, next_root=new_ca.roots_pem.decode(), rotation=RotationStep.TRUST)
    return _with_trust(changed), replace(secrets, next_ca_key=new_ca.key_pem)


def next_step(
    cluster: Cluster, secrets: ClusterSecrets, random_bytes: RandomBytes
) -> tuple[Cluster, ClusterSecrets]:
    """Advance the rotation by one step, once all nodes have completed the current one."""
    if cluster.rotation is RotationStep.TRUST:
        return _with_trust(replace(cluster, rotation=RotationStep.SIGN)), secrets
    changed = replace(
        cluster, root_ca=cluster.next_root, next_root="", rotation=RotationStep.NONE
    )
    tokens = new_tokens(_certificate(changed.root_ca), random_bytes)
    return _with_trust(changed), replace(
        secrets,
        ca_key=secrets.next_ca_key,
        next_ca_key=b"",
        worker_token=str(tokens.worker),
        manager_token=str(tokens.manager),
    )


def signing_ca(cluster: Cluster, secrets: ClusterSecrets) -> ClusterAuthority:
    """Return the CA that signs certificates at this step."""
    if cluster.rotation is RotationStep.SIGN:
        return ClusterAuthority(cluster.next_root.encode(), secrets.next_ca_key)
    return ClusterAuthority(cluster.root_ca.encode(), secrets.ca_key)


def roots_pem(cluster: Cluster) -> bytes:
    """Return all roots that nodes must trust, starting with the join tokens' root."""
    return (cluster.root_ca + cluster.next_root).encode()


def issuer_pem(cluster: Cluster, node: Node) -> str:
    """Return the root that signed the node's certificate, according to the node's report."""
    if cluster.next_root and node.trust.startswith(_issued_by(cluster.next_root)):
        return cluster.next_root
    return cluster.root_ca


def single_root_trust(root: x509.Certificate) -> str:
    """Return `Cluster.trust` for a cluster with only this root."""
    return trust_fingerprint(root, [root])


def check_custom_ca(authority: ClusterAuthority, now: datetime) -> None:
    """Refuse a custom CA that expires in less than a year."""
    if authority.root.not_valid_after_utc < now + MIN_VALIDITY:
        raise InvalidArgument(
            "CAConfig.SigningCACert: the CA certificate must be valid for a year at least,"
            f" but it expires on {authority.root.not_valid_after_utc:%Y-%m-%d}",
            field="CAConfig.SigningCACert",
        )


def root_expiry(cluster: Cluster | None) -> datetime | None:
    """Return when the present root expires, and with it all certificates that it has signed."""
    if cluster is None or not cluster.root_ca:
        return None
    return _certificate(cluster.root_ca).not_valid_after_utc


def _with_trust(cluster: Cluster) -> Cluster:
    roots = [_certificate(pem) for pem in (cluster.root_ca, cluster.next_root) if pem]
    issuer = roots[-1] if cluster.rotation is RotationStep.SIGN else roots[0]
    return replace(cluster, trust=trust_fingerprint(issuer, roots))


def _issued_by(root_pem: str) -> str:
    return single_root_trust(_certificate(root_pem)).partition("<")[0] + "<"


@lru_cache(maxsize=8)
def _certificate(pem: str) -> x509.Certificate:
    return load_chain(pem.encode(), what="root certificate")[0]
