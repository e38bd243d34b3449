"""Replicates a restored volume that a deploy would have created with two copies.

A restore before the first deploy makes a plain volume, which the label would never convert.
"""

from collections.abc import Mapping
from shlex import quote

from manager.backup.volumes.job_tools import JobTools
from manager.backup.volumes.volume_users import services_using
from manager.cluster_objects.wait_until import wait_until
from manager.orchestration.replication import nodes
from manager.orchestration.scheduler.replicated_volumes import has_plain_volume
from manager.state.keyed_changes import insert
from manager.state.view import View
from shoal.model.backups.volume_backups import RestoredVolume
from shoal.model.changes import Change
from shoal.model.errors import FailedPrecondition
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.replication.requests import Action, VolumeRequest
from shoal.model.volumes.copies_label import initial_size, labelled_volumes, wants_copies

_REPORT_SECONDS = 60.0
_CONVERSION_SECONDS = 1800.0


def asks_for_copies(view: View, volume: RestoredVolume, labels: Mapping[str, str]) -> bool:
    """Whether a plain volume's services have the label; without any, whether its backup has."""
    if volume.lost_node is not None or view.keyed(ReplicatedVolume, volume.volume):
        return False
    if services_using(view, volume.volume):
        return is_labelled(view, volume)
    return wants_copies(labels)


def is_labelled(view: View, volume: RestoredVolume) -> bool:
    """Whether a service's label would create the volume anew, empty, if no node reported it."""
    services = services_using(view, volume.volume)
    return any(volume.volume in labelled_volumes(service.spec) for service in services)


async def replicate(tools: JobTools, volume: RestoredVolume, labels: Mapping[str, str]) -> str:
    """Convert a volume and wait for both copies; return a warning if it does not have them."""
    view, name = tools.memory, volume.volume

    def decide() -> list[Change]:
        if view.keyed(VolumeRequest, name) or view.keyed(ReplicatedVolume, name):
            return []
        _check_nodes(view, volume, initial_size(labels))
        now = tools.clock.now()
        request = VolumeRequest(
            id=VolumeRequest.id_for(name),
            created_at=now,
            updated_at=now,
            action=Action.REPLICATE,
            node=volume.node_id,
            size=initial_size(labels),
            labels=labels,
        )
        return [insert(request)]

    def has_ended() -> bool:
        request = view.keyed(VolumeRequest, name)
        return request is None or bool(request.error)

    await wait_until(
        view, lambda: has_plain_volume(view, volume.node_id, name), _REPORT_SECONDS
    )
    try:
        await tools.commit.write_decided("restore", decide)
    except FailedPrecondition as error:
        return _stays_plain(name, str(error))
    if not await wait_until(view, has_ended, _CONVERSION_SECONDS):
        return f"volume {name} does not have its second copy yet: see `shoal volume ls`"
    failed = view.keyed(VolumeRequest, name)
    return _stays_plain(name, failed.error) if failed is not None else ""


def _check_nodes(view: View, volume: RestoredVolume, size: int) -> None:
    sizes = {volume.volume: size}
    specs = [service.spec for service in services_using(view, volume.volume)]
    if not nodes.best_for_copies(view, sizes, specs, [volume.node_id]):
        raise FailedPrecondition(nodes.why_no_second_node(view, sizes, specs, volume.node_id))


def _stays_plain(name: str, reason: str) -> str:
    return (
        f"volume {name} is restored, but has only one copy: {reason.rstrip('.')}. When that is"
        f" fixed, run `shoal volume replicate {quote(name)}` as an admin"
    )
