"""Remember on disk that this host's manager shall force a new cluster when it starts.

The agent writes the request for `docker swarm init --force-new-cluster`; the manager reads it
at its start and deletes it when the new cluster is ready. After a crash in between, the next
start begins again.
"""

from pathlib import Path

_FILE = "force-new-cluster"


def request_force_new_cluster(state: str) -> None:
    """Have this host's manager start a cluster of one from its data when it starts next."""
    (Path(state) / _FILE).touch(mode=0o600)


def is_force_new_cluster_requested(state: str) -> bool:
    return (Path(state) / _FILE).exists()


def clear_force_new_cluster_request(state: str) -> None:
    """Delete the request, because it was carried out or withdrawn. Idempotent."""
    (Path(state) / _FILE).unlink(missing_ok=True)
