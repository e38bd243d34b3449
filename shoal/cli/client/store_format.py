"""Raises the store's format, for `shoal upgrade finish` and `shoal cluster upgrade`."""

from shoal.cli.client.api import Client
from shoal.common.aio.polling import Pace
from shoal.common.clock import monotonic
from shoal.model.api.shoal_routes import UPGRADE_FINISH, UPGRADE_STATUS
from shoal.model.errors import Unavailable
from shoal.model.releases import UpgradeStatus

_FINISH_SECONDS = 600.0


async def finish_upgrade(client: Client) -> None:
    """Raise the store's format, and wait until all managers use it."""
    status = await client.call("POST", UPGRADE_FINISH.path(), UpgradeStatus)
    deadline = monotonic() + _FINISH_SECONDS
    reported, pace = "", Pace()
    while behind := _managers_behind(status):
        if behind != reported:
            print(f"waiting for {(reported := behind)}", flush=True)
        if monotonic() > deadline:
            raise Unavailable(f"not yet at the new format: {behind}; see `journalctl -u shoal`")
        await pace.pause()
        try:
            status = await client.get(UPGRADE_STATUS.path(), UpgradeStatus)
        except Unavailable:
            continue  # this manager's etcd member is restarting
    print(f"The cluster has format {status.format.text}, the newest that all managers support.")


def _managers_behind(status: UpgradeStatus) -> str:
    return ", ".join(
        node.hostname
        for node in status.nodes
        if node.is_manager and not (node.member and node.member.current.reads(status.format))
    )
