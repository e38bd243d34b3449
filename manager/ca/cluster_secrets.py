"""The cluster's secrets: CA keys, join tokens and unlock key, encrypted as one value.

Only managers can decrypt them, with the cluster's data key (`manager.store.encryption`).
"""

import msgspec

from manager.ca.tokens import TokenPair
from manager.store.encryption import Sealer
from shoal.common.cluster.join_token import parse_token
from shoal.model.ids import ClusterID

_NAME = "cluster/"


class ClusterSecrets(msgspec.Struct, frozen=True, kw_only=True):
    """The decrypted cluster secrets: CA keys in PEM, join tokens and the unlock key.

    `unlock_key` is empty without autolock. `next_ca_key` is the new CA's key during a rotation,
    and otherwise empty.
    """

    ca_key: bytes
    etcd_ca_key: bytes
    worker_token: str
    manager_token: str
    unlock_key: str = ""
    next_ca_key: bytes = b""

    def tokens(self) -> TokenPair:
        """Return the join tokens, parsed."""
        return TokenPair(
            worker=parse_token(self.worker_token), manager=parse_token(self.manager_token)
        )


def seal_secrets(sealer: Sealer, cluster: ClusterID, secrets: ClusterSecrets) -> bytes:
    """Encrypt the secrets for `Cluster.sealed`."""
    return sealer.seal(msgspec.json.encode(secrets), _NAME + cluster)


def open_secrets(sealer: Sealer, cluster: ClusterID, sealed: bytes) -> ClusterSecrets:
    """Decrypt `Cluster.sealed`."""
    return msgspec.json.decode(sealer.open(sealed, _NAME + cluster), type=ClusterSecrets)
