"""Warns when a project is deployed under a new name, which leaves its data behind. Pure."""

from collections.abc import Iterator, Sequence

from manager.apps.intents.kinds import Deploy
from manager.apps.services.service_risks import adopted_paths
from manager.state.view import View, adopted_volumes, is_review_app
from shoal.common.engine_http.callers import caller_sees
from shoal.model.api.volume_backups import app_command
from shoal.model.apps.records import AppOrigin
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.apps.versions import short_name
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.cluster_backups import SCHEDULED
from shoal.model.defaults import mounts_in
from shoal.model.formats.wording import first_names
from shoal.model.git.reviews import REVIEW_LABEL
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import data_mounts

_APPS_SHOWN, _VOLUMES_SHOWN = 3, 10


def rename_risks(
    view: View, deploy: Deploy, specs: Sequence[ServiceSpec]
) -> Iterator[RiskyChange]:
    """Yield a risk for the oldest apps with data that a new app's project was deployed as."""
    app, origin = deploy.app.name, deploy.origin
    if (
        origin is None
        or view.services_of_app(app)
        or any(REVIEW_LABEL in s.labels for s in specs)
    ):
        return
    found = [
        (old, volumes)
        for record in sorted(view.all_keyed(AppOrigin), key=lambda record: record.created_at)
        if record.origin.is_same_project(origin)
        if caller_sees(old := record.id.partition("/")[2]) and not is_review_app(view, old)
        if (volumes := _left_behind(view, old, app, specs))
    ]
    for old, volumes in found[:_APPS_SHOWN]:
        names = f"volume{'s' * (len(volumes) > 1)} {first_names(volumes, _VOLUMES_SHOWN)}"
        yield RiskyChange(
            kind=RiskKind.APP_RENAMED,
            service="",
            message=(
                f"this project is already deployed as app {old}. {app} is a new app: it starts"
                f" without the data in {names}, and without the variables and secrets of {old}."
                f" To update {old} instead, deploy with --name {old}. To take the data along,"
                f" {_way_to_copy(view, old, app)}. Until then, do not remove {old} with"
                " --volumes"
            ),
        )


def _left_behind(view: View, old: str, app: str, specs: Sequence[ServiceSpec]) -> list[str]:
    """Return the volumes of `old` that the specs lack; none if it has other services."""
    services = view.services_of_app(old)
    mounted = {mount.source for spec in specs for mount in mounts_in(spec)}
    left = {name for service in services for name in _volumes(view, service)} - mounted
    is_alike = {short_name(service.spec) for service in services} & {*map(short_name, specs)}
    has_twin = any(app + name.removeprefix(old) in mounted for name in left)
    return sorted(left) if is_alike or has_twin else []


def _volumes(view: View, service: Service) -> Iterator[str]:
    adopted = adopted_volumes(view, service)
    for path, storage in data_mounts(service.spec, adopted_paths(view, service)).items():
        if storage.type == "volume" and storage.source:
            yield storage.source
        elif not storage.source and adopted is not None and path in adopted.names:
            yield adopted.names[path]


def _way_to_copy(view: View, old: str, app: str) -> str:
    stop = f"run `shoal app stop --app {old}` after this deploy, then"
    schedule = view.keyed(VolumeSchedule, SCHEDULED)
    if schedule is not None and (not schedule.apps or {old, app} <= {*schedule.apps}):
        restore = app_command("restore", old, ("--into", app))
        return (
            f"{stop} `{app_command('backup', old)}` and `{restore}`, which replaces the data of"
            f" {app}"
        )
    return (
        f"{stop} as an admin for each volume `shoal volume backup OLD_VOLUME FILE` and `shoal"
        f" volume restore NEW_VOLUME FILE --force`, which replaces the data of {app}"
    )
