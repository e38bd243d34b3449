"""Finds the volumes with which a service would reach outside its app.

A volume outlives its app, so the label on each node's copy decides whose it is.
"""

import re
from collections.abc import Collection, Iterable, Sequence

from msgspec.structs import replace

from manager.access.ownership import is_named_for, kept_specs, owner_of
from manager.admission.host_resources import HostResources
from manager.orchestration.scheduler.volume_claims import report_of
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.container import Mount
from shoal.model.objects import Service
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts

_FIXED_PLACEHOLDER = re.compile(r"\{\{\s*\.(Task\.(Slot|ID)|Node\.(ID|Hostname))\s*\}\}")


class VolumeRights:
    """Checks the volumes of one group of changes; it asks the nodes at most once."""

    def __init__(self, view: View, hosts: HostResources, apps: Collection[str]) -> None:
        self._view = view
        self._hosts = hosts
        self._apps = apps
        self._copies: list[tuple[str, str]] | None = None

    async def crossings(
        self, present: Sequence[Service], service: Service, ungranted: ServiceSpec
    ) -> list[str]:
        """List what a service may not mount; `present` are its app's services."""
        found = []
        for mount in volume_mounts(ungranted):
            # Labels, and so the user, would decide what other placeholders stand for.
            if "{{" in _FIXED_PLACEHOLDER.sub("", mount.source):
                if not _mounts(
                    mount, (s for s in present if s.spec.labels == service.spec.labels)
                ):
                    found.append(f"a placeholder in the name of the volume at {mount.target}")
            elif await self.is_foreign(mount, present, owner_of(service)):
                found.append(
                    f"a volume at {mount.target} that is not the app's (a new one's name must"
                    f" begin with {owner_of(service)}_)"
                )
        return found

    async def is_foreign(self, mount: Mount, present: Sequence[Service], app: str) -> bool:
        return not _mounts(mount, present) and not await self._is_own(mount, app)

    async def taken_by(
        self, apps: Collection[str], before: Service | None, service: Service
    ) -> list[str]:
        """Describe the new volumes that have the name of a service's app, but are of `apps`."""
        had = {mount.source for mount in volume_mounts(before.spec)} if before else set()
        return [
            f"volume {mount.source} belongs to app {app}"
            for mount in volume_mounts(service.spec)
            if mount.source not in had and mount.source.startswith(f"{owner_of(service)}_")
            for app in sorted(await self._labels(mount.source) or self._users(mount.source))
            if app in apps
        ]

    async def _is_own(self, mount: Mount, app: str) -> bool:
        if mount.volume_options and app_of(mount.volume_options.labels) not in ("", app):
            return False
        users = self._users(mount.source)
        if app not in users and self._is_on_absent_node(mount.source):
            return False
        if labels := await self._labels(mount.source):
            is_whole = "{{" not in mount.source or users <= {app}
            return labels == {app} and is_whole
        return users <= {app} and is_named_for(mount.source, app, self._apps)

    async def _labels(self, volume: str) -> set[str]:
        """Return the apps in the labels of a volume's copies on ready nodes."""
        if self._copies is None:
            self._copies = await self._hosts.volume_apps()
        replicated = self._view.all_keyed(ReplicatedVolume)  # its nodes may be down
        known = (*self._copies, *((v.name, app_of(v.record.labels)) for v in replicated))
        return {app for name, app in known if may_be_same(name, volume)}

    def _users(self, volume: str) -> set[str]:
        return {
            app_of(spec.labels)
            for spec in kept_specs(self._view)
            if any(may_be_same(volume, mount.source) for mount in volume_mounts(spec))
        }

    def _is_on_absent_node(self, volume: str) -> bool:
        absent = (node for node in self._view.nodes() if not counts_as_ready(self._view, node))
        reports = [report_of(self._view, node.id) for node in absent]
        return any(may_be_same(name, volume) for r in reports for name in (*r.local, *r.other))


def _mounts(mount: Mount, services: Iterable[Service]) -> bool:
    """Whether one of the services mounts the volume in the same way, at any path."""
    return any(
        replace(other, target=mount.target, read_only=other.read_only or mount.read_only)
        == mount
        for service in services
        for other in volume_mounts(service.spec)
    )
