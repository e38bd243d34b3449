"""Recognizes services that wait for the data of a failed restore. Pure."""

from manager.state.view import View
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.objects import Service
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts


def lacks_restored_data(view: View, service: Service) -> bool:
    """Whether no spec of the service can start, so that a rollback would not help.

    It would even undo the update that the next restore needs, such as an image that can load
    the dump.
    """
    return any(
        empty.has_failed and may_be_same(empty.volume, mount.source)
        for record in view.all_keyed(UnfinishedRestore)
        for empty in record.empty
        for mount in volume_mounts(service.spec)
    )
