"""A marker file that makes the manager force a new cluster when it starts.

The agent writes it for `docker swarm init --force-new-cluster`; the manager reads it at startup
and deletes it when the new cluster is ready. After a crash in between, the next start retries.
"""

from pathlib import Path

from shoal.common.linux.synced_files import remove_file

_FILE = "force-new-cluster"


def request_force_new_cluster(state: str) -> None:
    """Make the manager create a single-node cluster from its data at next start."""
    (Path(state) / _FILE).touch(mode=0o600)


def is_force_new_cluster_requested(state: str) -> bool:
    return (Path(state) / _FILE).exists()


def clear_force_new_cluster_request(state: str) -> None:
    """Delete the request, because it was carried out or withdrawn. Idempotent."""
    remove_file(Path(state) / _FILE)
