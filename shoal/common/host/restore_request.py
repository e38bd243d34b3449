"""A marker file that makes the manager wait for a backup instead of using its store."""

from pathlib import Path

import msgspec

from shoal.common.host.config import HostConfig
from shoal.common.linux.synced_files import remove_file
from shoal.model.cluster_backups import HostState


def _request_path(config: HostConfig) -> Path:
    return Path(config.run) / "restore-request"


def unfinished_restore_path(config: HostConfig) -> Path:
    """Return the marker file of an unfinished restore, whose store must not be served."""
    return config.manager_secrets / "restore-unfinished"


def request_restore(config: HostConfig, own: HostState) -> None:
    """Write the request, with this host's workloads, for the next manager start."""
    path = _request_path(config)
    path.touch(mode=0o600)
    path.write_bytes(msgspec.json.encode(own))


def is_restore_requested(config: HostConfig) -> bool:
    return _request_path(config).exists()


def take_restore_request(config: HostConfig) -> HostState | None:
    """Read and delete the request, so that it applies to one start only."""
    path = _request_path(config)
    try:
        return msgspec.json.decode(path.read_bytes(), type=HostState)
    except FileNotFoundError:
        return None
    finally:
        remove_file(path)
