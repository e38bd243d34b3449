"""Refuses saved files that a service's PostgreSQL would not open, by the rules of a deploy."""

from collections.abc import Mapping
from datetime import datetime
from typing import NamedTuple

from manager.apps.plan.databases import wording
from manager.apps.plan.databases.comparison import Comparison
from manager.apps.plan.databases.evidence import Evidence
from manager.apps.plan.databases.findings import Mismatch, Place
from manager.apps.plan.databases.sites import Site, layout_of
from manager.backup.volumes.job_tools import JobTools
from manager.backup.volumes.volume_users import services_using
from manager.cluster_objects.credentials import registry_auth_of
from manager.state.database_servers import Product, clean_path, server_of
from manager.state.view import adopted_volumes
from shoal.common.backup.restic import Snapshot
from shoal.model.api.volume_backups import app_command
from shoal.model.apps.versions import app_of
from shoal.model.backups.volume_backups import DUMP, RestoredVolume
from shoal.model.defaults import is_job
from shoal.model.errors import FailedPrecondition
from shoal.model.objects import Service
from shoal.model.shoal_labels import CHECK_DATA, is_on
from shoal.model.volumes.snapshot_content import BEFORE_RESTORE


class StagedFiles(NamedTuple):
    """A snapshot that a node has staged, or has checked before the present data is deleted.

    Attributes:
        versions: the major versions of PostgreSQL's data directories, by path.
        replaced_at: when a restore replaced these files, if the snapshot is its undo.
    """

    versions: Mapping[str, str]
    replaced_at: datetime | None

    @classmethod
    def of(cls, snapshot: Snapshot, versions: Mapping[str, str]) -> StagedFiles:
        is_undo = snapshot.tags.get("reason") == BEFORE_RESTORE
        return cls(versions, snapshot.time if is_undo else None)


class DataCheck:
    """Compares the staged volumes of one restore with the services that mount them."""

    def __init__(self, tools: JobTools, staged: Mapping[RestoredVolume, StagedFiles]) -> None:
        self._view = tools.memory
        self._sealer = tools.operations.sealer
        self._evidence = Evidence(tools.operations.me, tools.ask_agent)
        self._staged = staged

    async def run(self, *, is_skipped: bool) -> list[str]:
        """Raise for what is certain to fail, and return warnings about the rest."""
        return [
            warning
            for volume, files in self._staged.items()
            if files.versions and volume.method != DUMP  # the service's image has loaded a dump
            for service in services_using(self._view, volume.volume)
            if not is_job(service.spec)
            if (warning := await self._check(volume, service, is_skipped=is_skipped))
        ]

    async def _check(
        self, volume: RestoredVolume, service: Service, *, is_skipped: bool
    ) -> str:
        if (comparison := await self._comparison(volume, service)) is None:
            return ""
        mismatch = comparison.mismatch(await self._versions(comparison))
        if mismatch is None or mismatch.files.source != volume.volume:
            return ""
        is_certain = not (comparison.doubt_about(mismatch) or _may_be_linked(mismatch))
        if not is_certain and mismatch.files_major == mismatch.image_major:
            return ""  # a script or a link finds the files, as it did before
        problem = wording.problem(mismatch, volume.hostname, is_certain=is_certain)
        fit = "does not" if is_certain else "may not"
        problem = f"the backup {fit} fit service {service.spec.name}: {problem}"
        replaced_at = self._staged[volume].replaced_at
        is_undo = replaced_at is not None and service.updated_at <= replaced_at
        is_checked = is_on(service.spec.labels, CHECK_DATA, default=True)
        if is_certain and is_checked and not (is_skipped or is_undo):
            steps = _steps(mismatch, app_of(service.spec.labels))
            raise FailedPrecondition(f"{problem}. {steps}")
        return problem

    async def _comparison(self, volume: RestoredVolume, service: Service) -> Comparison | None:
        """Return None unless the service runs a known version of PostgreSQL."""
        if (node := self._view.node(volume.node_id)) is None:
            return None
        record = adopted_volumes(self._view, service)
        names = record.names if record else {}
        adopted = {clean_path(path): Place("volume", name) for path, name in names.items()}
        slot = int(volume.copy) if volume.copy.isdecimal() else 1
        if (layout := layout_of(service, slot, node, adopted)) is None:
            return None
        login = registry_auth_of(self._sealer, service)
        image = await self._evidence.image(node, layout.container.image, login)
        server = server_of(layout.container, image)
        if server is None or server.product is not Product.POSTGRES or not server.version:
            return None
        return Comparison(service.spec.name, Site(node, None, layout), None, server)

    async def _versions(self, comparison: Comparison) -> dict[Place, str]:
        """Return the data directories as they will be; none if some cannot be read."""
        node, found = comparison.site.node, dict[Place, str]()
        staged = {v.volume: files for v, files in self._staged.items() if v.node_id == node.id}
        for place in comparison.places_to_read:
            if place.source in staged:
                versions = staged[place.source].versions
                found |= {place._replace(directory=at): major for at, major in versions.items()}
            elif (present := await self._evidence.versions(node, place)) is None:
                return {}
            else:
                found |= present
        return found


def _may_be_linked(mismatch: Mismatch) -> bool:
    """The first images of 18 reach a volume outside of their data directory by a link."""
    place, files = mismatch.new_place, mismatch.files
    is_outside = place is None or place.source != files.source
    return is_outside and mismatch.files_major == mismatch.image_major


def _steps(mismatch: Mismatch, app: str) -> str:
    deploy = f"deploy PostgreSQL {mismatch.files_major} with the mounts and PGDATA of that time"
    if wording.can_upgrade(mismatch):
        deploy += f", then deploy {mismatch.image_major} with `shoal deploy --upgrade-data`"
    return (
        f"Choose another backup from `{app_command('backups', app)}`. Or, to use this one: run"
        f" `shoal app stop {app}`, repeat the restore with --skip-data-check, and {deploy}"
    )
