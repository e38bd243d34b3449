"""Where a manager tells its agent the digests of its copy of the store."""

from pathlib import Path

from shoal.common.host.config import HostConfig


def store_socket(config: HostConfig) -> Path:
    return Path(config.run) / "store.sock"
