"""The secret files of a manager: etcd's certificate and the data key.

Each file is replaced atomically and readable only by root. The data key is stored either plain
or encrypted with the cluster's unlock key (`shoal.common.host.data_key_files`). The node's
identity is in `shoal.common.pki.identity`.
"""

import threading
from pathlib import Path

from manager.membership.etcd_flags import PeerTLS
from manager.store.encryption import Sealer
from shoal.common.host.config import HostConfig
from shoal.common.host.data_key_files import (
    LOCKED_MESSAGE,
    plain_key_path,
    sealed_key_path,
    unlocked_key_path,
)
from shoal.common.host.restore_request import unfinished_restore_path
from shoal.common.linux.synced_files import replace_file
from shoal.common.pki.unlock_key import parse_unlock_key
from shoal.model.errors import Internal, NotFound, Unauthenticated, Unavailable

_NAME = "data.key"


class ManagerFiles:
    """The files of this host's manager."""

    def __init__(self, config: HostConfig) -> None:
        self._directory = config.manager_secrets
        self._plain = plain_key_path(config)
        self._sealed = sealed_key_path(config)
        self._open = unlocked_key_path(config)
        self._unfinished = unfinished_restore_path(config)
        self._alerts = config.manager_secrets / "alerts.json"
        self._lock = threading.Lock()  # unlock requests may be concurrent

    @property
    def tls(self) -> PeerTLS:
        """The paths of etcd's TLS files, which may not exist yet."""
        directory = self._directory
        return PeerTLS(
            cert=str(directory / "etcd.crt"),
            key=str(directory / "etcd.key"),
            ca=str(directory / "etcd-ca.crt"),
        )

    @property
    def has_tls(self) -> bool:
        return all(Path(path).exists() for path in (self.tls.cert, self.tls.key, self.tls.ca))

    def save_tls(self, *, certificate: bytes, key: bytes, roots: bytes) -> None:
        for path, data in (
            (self.tls.key, key),
            (self.tls.cert, certificate),
            (self.tls.ca, roots),
        ):
            _save(Path(path), data)

    def mark_restore_unfinished(self) -> None:
        _save(self._unfinished, b"")

    def alert_copy(self) -> bytes:
        """Return the local copy of the alert settings; empty without a channel."""
        return self._alerts.read_bytes() if self._alerts.exists() else b""

    def save_alert_copy(self, content: bytes) -> None:
        if content:
            _save(self._alerts, content)
        else:
            self._alerts.unlink(missing_ok=True)

    def data_key(self) -> bytes:
        """Return the key that encrypts secrets in the store.

        Raises:
            Unavailable: this manager is locked.
            NotFound: there is no key, so this host has to join again.
        """
        for path in (self._plain, self._open):
            if path.exists():
                return path.read_bytes()
        if self._sealed.exists():
            raise Unavailable(LOCKED_MESSAGE)
        raise NotFound(f"{self._plain} is missing: this host has to join again")

    def save_data_key(self, key: bytes) -> None:
        """Save the key, unencrypted until the cluster's autolock setting is known."""
        _save(self._plain, key)

    def apply_autolock(self, key: bytes, unlock_key: str) -> None:
        """Store the data key encrypted with the unlock key, or plain if that is empty.

        A usable key file exists at every step, in case of a crash.
        """
        with self._lock:
            self._apply_autolock(key, unlock_key)

    def _apply_autolock(self, key: bytes, unlock_key: str) -> None:
        if not unlock_key:
            if self._sealed.exists():
                _save(self._plain, key)
            self._sealed.unlink(missing_ok=True)
            self._open.unlink(missing_ok=True)
            return
        sealer = Sealer(parse_unlock_key(unlock_key))
        if self._unsealed(sealer) is None:
            _save(self._sealed, sealer.seal(key, _NAME))
        if not self._open.exists():
            _save(self._open, key)
        self._plain.unlink(missing_ok=True)

    def unlock(self, text: str) -> None:
        """Decrypt the data key with a user's unlock key; Unauthenticated if it is wrong."""
        sealer = Sealer(parse_unlock_key(text))
        key = self._unsealed(sealer)
        if key is None:
            raise Unauthenticated("swarm could not be unlocked: invalid key provided")
        with self._lock:
            _save(self._open, key)

    def _unsealed(self, sealer: Sealer) -> bytes | None:
        """Return the decrypted data key; None if it is missing or the key is wrong."""
        try:
            return sealer.open(self._sealed.read_bytes(), _NAME)
        except (FileNotFoundError, Internal):
            return None


def _save(path: Path, data: bytes) -> None:
    """Write the file atomically and to disk, readable only by root."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(path, data)
