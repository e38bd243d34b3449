"""The command line of this host's etcd. Pure."""

from collections.abc import Sequence

from msgspec import Struct

from manager.store.raft_log import SNAPSHOT_ENTRIES
from shoal.common.host.config import HostConfig
from shoal.common.host.programs.etcd_known_bugs import Version
from shoal.model.formats.addresses import host_and_port
from shoal.model.formats.units import parse_size
from shoal.model.ids import ClusterID, NodeID

_CLIENT_URL = "unix://localhost:2379"
_SNAPSHOT_FLAG = "--snapshot-count="
DATA_DIRECTORY = "data"
_STABLE_FLAGS: Version = (3, 6)
"""In etcd 3.6, flags lost their prefix `experimental-`; 3.7 refuses the old names."""


class PeerTLS(Struct, frozen=True):
    """Paths of the TLS files for etcd peer connections, issued by etcd's own CA."""

    cert: str
    key: str
    ca: str


class Peer(Struct, frozen=True):
    """A member, as in etcd's flag `--initial-cluster`."""

    name: str
    url: str


def peer_url(address: str, port: int) -> str:
    """Return the URL at which other members reach the etcd of a host."""
    return f"https://{host_and_port(address, port)}"


def etcd_argv(
    config: HostConfig,
    node: NodeID,
    cluster: ClusterID,
    tls: PeerTLS,
    initial: Sequence[str],
    version: Version = (),
    snapshot_entries: int = SNAPSHOT_ENTRIES,
) -> tuple[str, ...]:
    """Return etcd's command line. `initial` are the flags that only the first start reads."""
    url = peer_url(config.address, config.etcd_port)
    skip_san = "peer-skip-client-san-verification"
    if version < _STABLE_FLAGS:
        skip_san = f"experimental-{skip_san}"
    return (
        config.etcd,
        f"--name={node}",
        f"--data-dir={DATA_DIRECTORY}",
        f"--listen-client-urls={_CLIENT_URL}",
        f"--advertise-client-urls={_CLIENT_URL}",
        f"--listen-peer-urls={peer_url(config.own_address, config.etcd_port)}",
        f"--initial-advertise-peer-urls={url}",
        f"--initial-cluster-token={cluster}",
        f"--peer-cert-file={tls.cert}",
        f"--peer-key-file={tls.key}",
        f"--peer-trusted-ca-file={tls.ca}",
        "--peer-client-cert-auth=true",
        # A certificate from etcd's own CA suffices; a host may connect from any of its
        # addresses.
        f"--{skip_san}=true",
        "--max-txn-ops=4096",
        "--max-request-bytes=4194304",
        "--auto-compaction-mode=periodic",
        "--auto-compaction-retention=10m",
        f"--quota-backend-bytes={parse_size(config.store_quota)}",
        # Entries since the last snapshot stay in memory; the default of etcd 3.4 is 100,000.
        f"{_SNAPSHOT_FLAG}{snapshot_entries}",
        "--heartbeat-interval=100",
        "--election-timeout=500",
        # A member that reaches the others but not the leader must not start an election.
        "--pre-vote=true",
        "--logger=zap",
        "--log-outputs=stderr",
        "--log-level=warn",
        *initial,
    )


def snapshot_entries_of(argv: Sequence[str]) -> int:
    """Return the `--snapshot-count` of an etcd command line."""
    found = [flag for flag in argv if flag.startswith(_SNAPSHOT_FLAG)]
    return int(found[0].removeprefix(_SNAPSHOT_FLAG)) if found else SNAPSHOT_ENTRIES


def initial_flags(state: str, peers: Sequence[Peer]) -> tuple[str, ...]:
    """Return the flags for a first start; `state` is "new" or "existing"."""
    listed = ",".join(f"{peer.name}={peer.url}" for peer in peers)
    return (f"--initial-cluster-state={state}", f"--initial-cluster={listed}")
