"""This host's private WireGuard key on disk, readable only by root. Blocking."""

from pathlib import Path

from agent.network.encryption.wireguard import is_key, new_private_key
from shoal.common.host.config import HostConfig
from shoal.common.host.mesh_file import mesh_directory
from shoal.common.linux.synced_files import replace_file, sync_directory


def key_path(config: HostConfig) -> Path:
    return mesh_directory(config) / "private-key"


def load_key(config: HostConfig) -> str | None:
    """Return the private key; None if its file is missing or damaged."""
    try:
        key = key_path(config).read_text(errors="replace").strip()
    except FileNotFoundError:
        return None
    return key if is_key(key) else None


def load_or_create_key(config: HostConfig) -> str:
    """Return the private key; a new one is on disk when this returns."""
    key = load_key(config)
    if key is None:
        key = new_private_key()
        mesh_directory(config).mkdir(mode=0o700, exist_ok=True)
        replace_file(key_path(config), f"{key}\n".encode())
        sync_directory(Path(config.state))
    return key
