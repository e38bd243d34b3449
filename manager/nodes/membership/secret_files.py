"""The secret files of a manager: etcd's certificate and the data key.

Each file is replaced atomically and readable only by root. The data key is stored either plain
or encrypted with the cluster's unlock key (`shoal.common.host.data_key_files`). The node's
identity is in `shoal.common.pki.identity`.
"""

import threading
from pathlib import Path

import msgspec

from manager.nodes.membership.etcd_flags import PeerTLS
from manager.store.encryption import Sealer
from shoal.common.cluster.vital_files import (
    RESTORE_CLUSTER,
    data_key_file,
    etcd_certificate_files,
)
from shoal.common.host.config import HostConfig
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.data_key_files import (
    LOCKED_MESSAGE,
    plain_key_path,
    sealed_key_path,
    unlocked_key_path,
)
from shoal.common.host.restore_request import unfinished_restore_path
from shoal.common.linux.checked_reads import DamagedFile, delete_damaged, read_checked, spare_of
from shoal.common.linux.synced_files import replace_file
from shoal.common.pki.unlock_key import parse_unlock_key
from shoal.model.api.host_problems import Remedy
from shoal.model.api.problems import Severity
from shoal.model.errors import Internal, NotFound, Unauthenticated, Unavailable

_NAME = "data.key"
_SEALED_BYTES = 60
_COPY = Remedy(
    label="Copy the file from another manager or a backup of this host, and unlock",
    command="docker swarm unlock",
)


class ManagerFiles:
    """The files of this host's manager."""

    def __init__(self, config: HostConfig) -> None:
        self._directory = config.manager_secrets
        self._plain = plain_key_path(config)
        self._sealed = sealed_key_path(config)
        self._open = unlocked_key_path(config)
        self._unfinished = unfinished_restore_path(config)
        self._alerts = config.manager_secrets / "alerts.json"
        self._key_file = data_key_file(config)
        self._tls_files = etcd_certificate_files(config)
        self._damaged = DamagedFiles(config.state, config.run)
        self._lock = threading.Lock()  # unlock requests may be concurrent

    @property
    def key_path(self) -> Path:
        return self._plain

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
        """Whether etcd's TLS files exist, and are intact or can be restored."""
        files = self._tls_files
        if files.has_spare():
            return True
        return all(path.exists() for path in files.parsers) and not files.damages()

    def save_tls(self, *, certificate: bytes, key: bytes, roots: bytes) -> None:
        for damage in self._tls_files.damages():
            if damage.path != self._directory:
                self._damaged.set_aside(damage, "The manager has a new certificate for etcd.")
        delete_damaged(self._tls_files.spare)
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
        try:
            return read_checked(self._alerts, _checked_json)
        except FileNotFoundError:
            return b""
        except DamagedFile as damage:
            self._damaged.discard(damage)  # the next copy comes from the store
            return b""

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
        delete_damaged(spare_of(self._plain))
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
                self.save_data_key(key)
                self._key_file.keep_spare(is_verified=True)
            delete_damaged(self._sealed)
            self._open.unlink(missing_ok=True)
            return
        sealer = Sealer(parse_unlock_key(unlock_key))
        if self._unsealed(sealer) is None:
            _save(self._sealed, sealer.seal(key, _NAME))
            self._damaged.intact(self._sealed)
        if not self._open.exists():
            _save(self._open, key)
        delete_damaged(self._plain)
        delete_damaged(spare_of(self._plain))

    def unlock(self, text: str) -> None:
        """Decrypt the data key with a user's unlock key; Unauthenticated if it is wrong."""
        sealer = Sealer(parse_unlock_key(text))
        self.check_sealed_key()
        key = self._unsealed(sealer)
        if key is None:
            raise Unauthenticated("swarm could not be unlocked: invalid key provided")
        with self._lock:
            _save(self._open, key)

    def check_sealed_key(self) -> None:
        """Report and raise DamagedFile if no unlock key can open the encrypted data key."""
        try:
            read_checked(self._sealed, _check_sealed)
        except FileNotFoundError:
            return
        except DamagedFile as damage:
            effect = "The manager cannot be unlocked."
            self._damaged.report(damage, effect, (_COPY, RESTORE_CLUSTER), Severity.CRITICAL)
            raise
        self._damaged.intact(self._sealed)

    def _unsealed(self, sealer: Sealer) -> bytes | None:
        """Return the decrypted data key; None if it is missing or the key is wrong."""
        try:
            return sealer.open(read_checked(self._sealed, _check_sealed), _NAME)
        except FileNotFoundError, DamagedFile, Internal:
            return None


def _save(path: Path, data: bytes) -> None:
    """Write the file atomically and to disk, readable only by root."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    if path.is_dir():
        delete_damaged(path)
    replace_file(path, data)


def _checked_json(content: bytes) -> bytes:
    msgspec.json.decode(content, type=dict)
    return content


def _check_sealed(content: bytes) -> bytes:
    if len(content) != _SEALED_BYTES or not any(content):
        raise ValueError(f"it is not an encrypted key of {_SEALED_BYTES} bytes")
    return content
