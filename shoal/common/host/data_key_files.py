"""Where a manager keeps its data key, and whether autolock has locked it.

The data key decrypts the sealed objects in the store. Without autolock it is a plain file
beside the manager's other secrets. With autolock that copy is encrypted with the cluster's
unlock key, and the decrypted key is in the run directory. A reboot or a clean shutdown removes
it, but a crash does not, so a crash does not lock the manager.
`manager.nodes.membership.secret_files` writes the files; the agent only checks whether the
manager is locked.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from shoal.common.host.config import HostConfig

LOCKED_MESSAGE = (
    "Swarm is encrypted and needs to be unlocked before it can be used. Please use "
    '"docker swarm unlock" to unlock it.'
)


def plain_key_path(config: HostConfig) -> Path:
    """File of the unencrypted key; there is none with autolock."""
    return config.manager_secrets / "data.key"


def sealed_key_path(config: HostConfig) -> Path:
    """File of the key encrypted with the unlock key."""
    return config.manager_secrets / "data.key.sealed"


def unlocked_key_path(config: HostConfig) -> Path:
    """File of the decrypted key, after `docker swarm unlock` and until the host stops."""
    return Path(config.run) / "data.key"


@cache
def _sealed_key_name(state: str) -> str:
    return str(sealed_key_path(HostConfig(state=state)))


def is_locked(config: HostConfig) -> bool:
    """Whether this host's manager waits for `docker swarm unlock`.

    Avoids `pathlib` in the common case, because this runs for every forwarded request.
    """
    return (
        os.access(_sealed_key_name(config.state), os.F_OK)
        and not unlocked_key_path(config).exists()
        and not plain_key_path(config).exists()
    )


@contextmanager
def staying_unlocked(config: HostConfig) -> Iterator[None]:
    """Keep the manager unlocked across a supervisor restart during the block."""
    handed_over = _handed_over_path(config)
    if unlocked_key_path(config).exists():
        handed_over.unlink(missing_ok=True)
        handed_over.hardlink_to(unlocked_key_path(config))
    try:
        yield
    finally:
        handed_over.unlink(missing_ok=True)


def take_over_unlocked_key(config: HostConfig) -> None:
    """Adopt the key that `staying_unlocked` has passed on, if any."""
    if _handed_over_path(config).exists():
        _handed_over_path(config).replace(unlocked_key_path(config))


def _handed_over_path(config: HostConfig) -> Path:
    return Path(config.run) / "data.key.restart"


def remove_unlocked_key(config: HostConfig) -> None:
    """Lock the manager again if the cluster has autolock. Idempotent."""
    unlocked_key_path(config).unlink(missing_ok=True)
