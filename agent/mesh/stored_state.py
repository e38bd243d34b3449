"""The agent's own files in `<state>/mesh`, readable only by root. Blocking.

`shoal.common.host.mesh_file` has the membership, which other programs read too.
"""

import base64
import os
from collections.abc import Mapping

import msgspec

from agent.disk.tree_removal import remove_tree
from agent.network.encryption.wireguard import new_private_key, public_key
from shoal.common.host.config import HostConfig
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.mesh_file import mesh_directory
from shoal.common.linux.checked_reads import DamagedFile, read_checked, read_json
from shoal.common.linux.synced_files import replace_file, sync_directory
from shoal.model.api.host_problems import Remedy


class MeshFiles:
    """The private key, the endpoints that last worked, and why the node was removed."""

    def __init__(self, config: HostConfig) -> None:
        self._directory = mesh_directory(config)
        self._damaged = DamagedFiles(config.state, config.run)
        self.key_path = self._directory / "private-key"
        self._endpoints = self._directory / "endpoints.json"
        self._removal = self._directory / "removed"

    def exist(self) -> bool:
        return self._directory.exists()

    def load_key(self) -> str | None:
        """Return the private key; None if its file is missing or damaged."""
        try:
            return read_checked(self.key_path, _parse_key)
        except FileNotFoundError, DamagedFile:
            return None

    def load_or_create_key(self) -> str:
        """Return the private key; a new one is on disk when this returns."""
        key = self.load_key()
        if key is None:
            if os.path.lexists(self.key_path):
                damage = DamagedFile(self.key_path, "it is not a WireGuard key")
                self._damaged.set_aside(damage, "The host has made a new key to join with.")
            key = new_private_key()
            self._directory.mkdir(mode=0o700, exist_ok=True)
            replace_file(self.key_path, f"{key}\n".encode())
            sync_directory(self._directory.parent)
        return key

    def load_endpoints(self) -> dict[str, str]:
        """Return the endpoints that last worked, by public key."""
        try:
            return read_json(self._endpoints, dict[str, str])
        except FileNotFoundError:
            return {}
        except DamagedFile as damage:
            self._damaged.discard(damage)
            return {}

    def save_endpoints(self, endpoints: Mapping[str, str]) -> None:
        replace_file(self._endpoints, msgspec.json.encode(dict(endpoints)))

    def load_removal(self) -> str:
        """Return why the cluster removed this node; "" if it is a member."""
        try:
            return read_checked(self._removal, _parse_reason)
        except FileNotFoundError:
            return ""
        except DamagedFile as damage:
            effect = "It says why the cluster removed this node, so the node stays out."
            leave = Remedy(
                label="Leave the cluster, which removes the node's tasks and keeps its volumes",
                command="docker swarm leave --force",
            )
            self._damaged.report(damage, effect, (leave,))
            return f"this node was removed from its cluster ({damage})"

    def save_removal(self, reason: str) -> None:
        """Save why the cluster removed this node; "" makes it a member again."""
        if reason:
            replace_file(self._removal, reason.encode())
        else:
            self._removal.unlink(missing_ok=True)

    def remove(self) -> None:
        """Delete all files of the mesh. Idempotent."""
        remove_tree(self._directory)


def _parse_key(content: bytes) -> str:
    key = base64.b64encode(base64.b64decode(content)).decode()
    public_key(key)
    return key


def _parse_reason(content: bytes) -> str:
    if not (reason := content.decode()) or "\0" in reason:
        raise ValueError("it is not a sentence")
    return reason
