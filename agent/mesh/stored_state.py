"""The agent's own files in `<state>/mesh`, readable only by root. Blocking.

`shoal.common.host.mesh_file` has the membership, which other programs read too.
"""

import base64
from collections.abc import Mapping

import msgspec
import structlog

from agent.disk.tree_removal import remove_tree
from agent.network.encryption.wireguard import new_private_key, public_key
from shoal.common.host.config import HostConfig
from shoal.common.host.mesh_file import mesh_directory
from shoal.common.linux.synced_files import replace_file, sync_directory

_log = structlog.get_logger(__name__)


class MeshFiles:
    """The private key, the endpoints that last worked, and why the node was removed."""

    def __init__(self, config: HostConfig) -> None:
        self._directory = mesh_directory(config)
        self.key_path = self._directory / "private-key"
        self._endpoints = self._directory / "endpoints.json"
        self._removal = self._directory / "removed"

    def exist(self) -> bool:
        return self._directory.exists()

    def load_key(self) -> str | None:
        """Return the private key; None if its file is missing or damaged."""
        try:
            key = base64.b64encode(base64.b64decode(self.key_path.read_bytes())).decode()
            public_key(key)
        except (FileNotFoundError, ValueError):
            return None
        return key

    def load_or_create_key(self) -> str:
        """Return the private key; a new one is on disk when this returns."""
        key = self.load_key()
        if key is None:
            key = new_private_key()
            self._directory.mkdir(mode=0o700, exist_ok=True)
            replace_file(self.key_path, f"{key}\n".encode())
            sync_directory(self._directory.parent)
        return key

    def load_endpoints(self) -> dict[str, str]:
        """Return the endpoints that last worked, by public key."""
        try:
            return msgspec.json.decode(self._endpoints.read_bytes(), type=dict[str, str])
        except FileNotFoundError:
            return {}
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            _log.warning("damaged file ignored", path=str(self._endpoints), reason=str(error))
            return {}

    def save_endpoints(self, endpoints: Mapping[str, str]) -> None:
        replace_file(self._endpoints, msgspec.json.encode(dict(endpoints)))

    def load_removal(self) -> str:
        """Return why the cluster removed this node; "" if it is a member."""
        try:
            return self._removal.read_text(errors="replace")
        except FileNotFoundError:
            return ""

    def save_removal(self, reason: str) -> None:
        """Save why the cluster removed this node; "" makes it a member again."""
        if reason:
            replace_file(self._removal, reason.encode())
        else:
            self._removal.unlink(missing_ok=True)

    def remove(self) -> None:
        """Delete all files of the mesh. Idempotent."""
        remove_tree(self._directory)
