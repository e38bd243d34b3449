"""Raises the store's format, for `shoal upgrade finish` and `shoal cluster upgrade`."""

from contextlib import suppress

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.model.api.routes.shoal_routes import UPGRADE_FINISH, UPGRADE_STATUS
from shoal.model.errors import Unavailable
from shoal.model.releases import UpgradeStatus

_FINISH_SECONDS = 600.0


async def finish_upgrade(client: Client) -> None:
    """Raise the store's format, and wait until all managers use it."""
    status = await client.call("POST", UPGRADE_FINISH.path(), UpgradeStatus)
    reported, follower = "", Follower("shoal upgrade status", timeout=_FINISH_SECONDS)
    while behind := _managers_behind(status):
        if behind != reported:
            print(f"waiting for {(reported := behind)}", flush=True)
        if follower.is_late:
            raise Unavailable(f"not yet at the new format: {behind}; see `journalctl -u shoal`")
        with suppress(Unavailable):  # this manager's etcd member has not restarted in time
            status = await follower.poll(client.get, UPGRADE_STATUS.path(), UpgradeStatus)
    print(f"The cluster has format {status.format.text}, the newest that all managers support.")


def _managers_behind(status: UpgradeStatus) -> str:
    return ", ".join(
        node.hostname
        for node in status.nodes
        if node.is_manager and not (node.member and node.member.current.reads(status.format))
    )
