"""The commands that free disk space, and the data that each of them deletes. Pure."""

from collections.abc import Iterable, Iterator, Sequence
from shlex import join

from manager.state.view import View
from shoal.model.api import usage
from shoal.model.api.usage import BackupSize, DiskRow, Freeable, HostDisk, VolumeSize
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.cluster_backups import SCHEDULED
from shoal.model.formats.wording import counted, first_names
from shoal.model.objects import Node

_NAMED_IMAGES = 3
_LARGE_LOGS = 100 * 10**6
_KINDS = {
    usage.UNUSED: "unused",
    usage.OUTDATED: "outdated copy of",
    usage.PARTIAL: "partial copy from an unfinished move of",
}
_PERIODS = ("monthly", "weekly", "daily", "hourly")


def of_volumes(view: View, node: Node, volumes: Iterable[VolumeSize]) -> Iterator[Freeable]:
    for volume in volumes:
        if volume.is_removable:
            where = _reference(view, node)
            yield Freeable(
                what=f"{_KINDS[volume.state]} volume {volume.name} on {node.name}",
                size=volume.size,
                command=join(("shoal", "volume", "rm", volume.name, "--node", where)),
                loss="deletes the copy, or the volume itself once it has been moved there"
                if volume.state == usage.PARTIAL
                else "deletes the volume's files on that node",
            )


def of_images(view: View, node: Node, host: HostDisk) -> Iterator[Freeable]:
    if host.prunable.bytes != 0:
        names = first_names(host.only_copies, _NAMED_IMAGES)
        yield Freeable(
            what=f"the build cache of {node.name}, and images that no container there uses",
            size=host.prunable,
            command=join(("shoal", "node", "prune", _reference(view, node))),
            loss=f"deletes images that no registry has: {names}" if names else "",
        )


def of_logs(view: View, apps: Iterable[DiskRow]) -> Iterator[Freeable]:
    cluster = view.cluster()
    loss = "deletes all but the last 10 MB of each container's log"
    if cluster is not None and cluster.spec.task_defaults.log_driver is not None:
        loss += ", and replaces the cluster's log driver"
    for app in apps:
        if (app.logs.bytes or 0) >= _LARGE_LOGS and view.services_of_app(app.name):
            yield Freeable(
                what=f"logs of {app.name}, within 7 days of a deploy with this in its services",
                size=usage.UNKNOWN,
                setting="logging: {driver: json-file, options: {max-size: 10m}}",
                loss=loss,
            )


def of_backups(view: View, backups: Sequence[BackupSize]) -> Iterator[Freeable]:
    """Advise halving the longest period that is kept. Only restic knows what that frees."""
    schedule = view.keyed(VolumeSchedule, SCHEDULED)
    if schedule is None or not backups:
        return
    counts = {period: getattr(schedule.retention, period) for period in _PERIODS}
    period = next((period for period, count in counts.items() if count), "")
    if kept := counts.get(period, 0) // 2:
        yield Freeable(
            what="older backups of volumes, at their next cleanup",
            size=usage.UNKNOWN,
            command=f"shoal backup schedule --retention {period}={kept}",
            loss=f"keeps only the newest {counted(kept, f'{period} backup')}",
        )


def _reference(view: View, node: Node) -> str:
    """Return the node's name, or its ID if another node has the same name."""
    is_unique = sum(other.name == node.name for other in view.nodes()) == 1
    return node.name if is_unique else node.id
