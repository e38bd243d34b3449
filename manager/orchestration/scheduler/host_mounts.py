"""Remembers which volumes mount host paths, while any service uses them. Pure.

Such a volume makes its service privileged. The service must remain privileged when the volume's
node goes down or is removed, or when the volume is deleted.
"""

from collections.abc import Iterator
from datetime import datetime
from urllib.parse import quote

from manager.orchestration.scheduler.volume_nodes import details_of
from manager.state.keyed_changes import insert
from manager.state.view import View
from shoal.model.access.privileges import is_host_volume
from shoal.model.changes import Change, Decision, Delete, Group
from shoal.model.ids import IdSource
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts
from shoal.model.volumes.locations import HostMountVolume


def known_host_mounts(view: View) -> set[str]:
    """Return the names of known host mount volumes; some contain placeholders."""
    remembered = (record.volume for record in view.all_keyed(HostMountVolume))
    return {*remembered, *_reported(view), *_declared(view)}


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Add records for host mount volumes in use, and delete the unused records."""
    del key, ids
    known = known_host_mounts(view)
    services = view.services() if known else ()
    sources = {mount.source for service in services for mount in volume_mounts(service.spec)}
    mounted = {name for name in known if any(may_be_same(name, source) for source in sources)}
    stored = {record.volume: record for record in view.all_keyed(HostMountVolume)}
    changes: list[Change] = [Delete(stored[name]) for name in sorted(stored.keys() - mounted)]
    for name in sorted(mounted - stored.keys()):
        identity = HostMountVolume.id_for(quote(name, safe=""))
        changes.append(insert(HostMountVolume(id=identity, created_at=now, volume=name)))
    return Decision(groups=tuple(Group((change,), "track a host mount") for change in changes))


def _reported(view: View) -> Iterator[str]:
    for node in view.nodes():
        if (details := details_of(view, node.id)) is not None:
            yield from details.host_mounts


def _declared(view: View) -> Iterator[str]:
    """Yield the host mount volumes that service specs create on any node."""
    for service in view.services():
        for mount in volume_mounts(service.spec):
            driver = mount.volume_options and mount.volume_options.driver_config
            if driver and is_host_volume(driver.name, driver.options):
                yield mount.source
