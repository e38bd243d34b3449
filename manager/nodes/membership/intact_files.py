"""Keeps a manager from serving with a damaged identity, IP address or data key."""

import asyncio

import structlog

from manager.ca.authorities import Authorities
from shoal.common.cluster.vital_files import data_key_file, keep_spare_copies, why_not_a_node
from shoal.common.host.config import HostConfig
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.data_key_files import plain_key_path, sealed_key_path
from shoal.common.host.restore_request import is_restore_requested
from shoal.common.linux.checked_reads import DamagedFile
from shoal.model.errors import Internal, Unavailable

_log = structlog.get_logger(__name__)

_POLL_SECONDS = 2.0


async def wait_for_intact_files(config: HostConfig) -> None:
    """Wait until the agent or a user has repaired them. A restore replaces them anyway."""

    def obstacle() -> str:
        return why_not_a_node(config) or "; ".join(map(str, data_key_file(config).damages()))

    logged = ""
    while not is_restore_requested(config) and (reason := obstacle()):
        if reason != logged:
            _log.error("manager waits for a damaged file", reason=reason)
        logged = reason
        await asyncio.sleep(_POLL_SECONDS)


async def require_right_data_key(config: HostConfig, authorities: Authorities) -> None:
    """Wait until cancelled if the data key does not decrypt the store.

    With a wrong key, this manager would write secrets that no other can read.
    """
    try:
        authorities.secrets()
    except Unavailable:  # the store has nothing to check it with
        return
    except Internal:
        files, sealed = data_key_file(config), sealed_key_path(config)
        key = sealed if sealed.exists() else plain_key_path(config)
        damage = DamagedFile(key, "it does not decrypt the store, which may be damaged instead")
        files.spare.unlink(missing_ok=True)  # it would replace the key that a user puts back
        while True:  # the agent ends the report when the key changes, as any key looks valid
            DamagedFiles(config.state, config.run).report(
                damage, files.effect, files.remedies, files.severity
            )
            await asyncio.sleep(_POLL_SECONDS)
    await asyncio.to_thread(keep_spare_copies, config, is_key_verified=True)
