"""An app's version history, and the changes that add a version. Pure.

A deploy stores its version before changing any service. Changes made through the Engine API
count as an implicit newest version, which is stored just before the next change.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.records.version_notes import note_of
from manager.apps.specs.readiness import IN_PROGRESS, PAUSED, readiness_of, update_state
from manager.store.codec import encode_object
from manager.view import View
from shoal.model.api.apps import HistoryEntry
from shoal.model.apps.versions import (
    ENGINE_API,
    SHOAL_DOMAIN,
    AppVersion,
    VersionState,
    short_name,
)
from shoal.model.changes import Change, Create, Delete
from shoal.model.defaults import image_of, job_schedule
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.ids import NetworkID
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout
from shoal.model.shoal_labels import flag_domains
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec_differences import differing_fields, differing_services
from shoal.model.states import UpdateState

KEPT_VERSIONS = 10
VERSION_BYTES = 1 << 20


def current_specs(view: View, app: str) -> dict[str, ServiceSpec]:
    """Return the current specs of the app's services, by name."""
    return {service.spec.name: service.spec for service in view.services_of_app(app)}


def stored_versions(view: View, app: str) -> list[AppVersion]:
    """Return the stored versions, oldest first."""
    return sorted(view.all_keyed(AppVersion, app), key=lambda version: version.number)


def overruled(view: View, app: str, number: int) -> str:
    """Return why the deploy of this version must not go on, or ""."""
    if not (stored := stored_versions(view, app)):
        return f"app {app} was removed"
    for other in stored:
        if other.number > number and other.source != ENGINE_API:
            return f"superseded by version {other.number} ({other.source})"
    return ""


def next_version(view: View, app: str, source: str, now: datetime) -> AppVersion:
    """Build the next version from the app's services in this view."""
    stored = stored_versions(view, app)
    number = stored[-1].number + 1 if stored else 1
    specs = current_specs(view, app)
    targets = (
        attachment.target
        for spec in specs.values()
        for attachment in spec.task_template.networks
    )
    networks = (view.network(NetworkID(target)) for target in targets)
    return AppVersion(
        id=AppVersion.id_for(f"{app}/{number}"),
        created_at=now,
        updated_at=now,
        app=app,
        number=number,
        source=source,
        services=specs,
        networks={network.id: network.spec for network in networks if network is not None},
        depends_on=stored[-1].depends_on if stored else {},
    )


def unstored_version(view: View, app: str) -> AppVersion | None:
    """Return the implicit version for Engine API changes since the last deploy."""
    services, stored = view.services_of_app(app), stored_versions(view, app)
    if not services or (stored and _results_from(stored, current_specs(view, app))):
        return None
    version = next_version(
        view, app, ENGINE_API, max(service.updated_at for service in services)
    )
    before = dict(stored[-1].services) if stored else {}
    for good in [earlier for earlier in stored if earlier.state is VersionState.DEPLOYED][-1:]:
        # Services rolled back by a failed deploy are not changes of this version.
        before |= {
            key: spec
            for key, spec in good.services.items()
            if version.services.get(key) == spec
        }
    return replace(version, changes=tuple(differing_services(before, version.services)))


def _results_from(stored: Sequence[AppVersion], specs: Mapping[str, ServiceSpec]) -> bool:
    """Whether `specs` are the result of the last deploy, even a failed one."""
    if stored[-1].state is VersionState.DEPLOYED:
        return stored[-1].services == specs
    return all(
        any(version.services.get(name) == spec for version in stored)
        for name, spec in specs.items()
    )


def kept_versions(view: View, app: str) -> list[AppVersion]:
    """Return the versions that users see, oldest first."""
    stored, unstored = stored_versions(view, app), unstored_version(view, app)
    return _trimmed([*stored, unstored]) if unstored is not None else stored


def _trimmed(versions: list[AppVersion]) -> list[AppVersion]:
    """Return the newest versions, always keeping the last successful one."""
    kept = versions[-KEPT_VERSIONS:]
    good = [version for version in versions if version.state is VersionState.DEPLOYED]
    return [good[-1], *kept[1:]] if good and good[-1].number < kept[0].number else kept


def adding(view: View, version: AppVersion) -> tuple[Change, ...]:
    """Return the changes that store a version and prune the oldest ones."""
    if (size := len(encode_object(version))) > VERSION_BYTES:
        raise InvalidArgument(
            f"the services of app {version.app} are too large together: {size} bytes, the"
            f" limit is {VERSION_BYTES}; move long values into configs, or split the app"
        )
    stored = stored_versions(view, version.app)
    kept = {candidate.number for candidate in _trimmed([*stored, version])}
    rollout = view.keyed(AppRollout, version.app)
    if version.source == ENGINE_API and rollout is not None and rollout.is_running:
        kept.add(rollout.app_version)  # it has the specs that are yet to be written
    return (Create(version), *(Delete(old) for old in stored if old.number not in kept))


def current_number(view: View, app: str) -> int:
    """Return the number of the running version; 0 if the services match none."""
    specs = current_specs(view, app)
    same = (version.number for version in kept_versions(view, app) if version.services == specs)
    return max(same, default=0)


def settled(view: View, version: AppVersion) -> AppVersion:
    """Infer the outcome of an unfinished version from its services, if possible.

    No result is stored if a rollout was stopped, or if an older manager lost its client.
    """
    rollout = view.keyed(AppRollout, version.app)
    if version.state is not VersionState.UNFINISHED or (
        rollout is not None and rollout.is_running and rollout.app_version == version.number
    ):
        return version
    return inferred(view, version)


def inferred(view: View, version: AppVersion) -> AppVersion:
    """Return an unfinished version with the outcome that its services show, if any."""
    services = view.services_of_app(version.app)
    if any(_has_failed(view, service, version) for service in services):
        return replace(version, state=VersionState.FAILED)
    runs = version.services == current_specs(view, version.app) and all(
        job_schedule(service.spec)
        or (
            readiness_of(view, service).is_ready
            and update_state(service) not in (*IN_PROGRESS, *PAUSED)
        )
        for service in services
    )
    return replace(version, state=VersionState.DEPLOYED) if runs else version


def _has_failed(view: View, service: Service, version: AppVersion) -> bool:
    """Whether the service failed during this version's deploy, not before it."""
    if service.spec != version.services.get(service.spec.name):
        status = service.update_status
        return (
            status is not None
            and status.state is UpdateState.ROLLBACK_COMPLETED
            and service.previous_spec is None
            and (status.completed_at or version.updated_at) > version.updated_at
        )
    has_stopped = update_state(service) in PAUSED or bool(readiness_of(view, service).given_up)
    return has_stopped and service.updated_at > version.updated_at


def history(view: View, app: str) -> list[HistoryEntry]:
    """Return the versions as the API shows them."""
    versions = [settled(view, version) for version in _existing(view, app)]
    current, rollout = current_number(view, app), view.keyed(AppRollout, app)
    held = rollout.app_version if rollout and rollout.is_running and rollout.is_held else None
    return [
        HistoryEntry(
            version=version.number,
            created_at=version.created_at,
            source=version.source,
            state="held" if version.number == held else version.state,
            failed=version.state is VersionState.FAILED,
            current=version.number == current,
            changes=version.changes,
            images={short_name(spec): image_of(spec) for spec in version.services.values()},
            flag_hosts={
                short_name(spec): hosts
                for spec in version.services.values()
                if (hosts := flag_domains(spec.labels))
            },
            person=note.person if (note := note_of(view, version)) else "",
            commit=note.commit if note else None,
        )
        for version in versions
    ]


def rollback_version(view: View, app: str, number: int) -> AppVersion:
    """Return the rollback target.

    `number` 0 selects the last successful version that differs from the current state.
    """
    versions = _existing(view, app)
    number = number or _default_number(versions, current_specs(view, app))
    for version in versions:
        if version.number == number:
            return version
    missing = f"version {number}" if number else "earlier version that worked"
    if not number and any(earlier.state is VersionState.DEPLOYED for earlier in versions[:-1]):
        missing = (
            "earlier version that differs from the current one (a restart cannot be undone)"
        )
    kept = ", ".join(str(version.number) for version in versions)
    raise NotFound(f"app {app} has no {missing}; its versions are: {kept}")


def _default_number(versions: Sequence[AppVersion], specs: Mapping[str, ServiceSpec]) -> int:
    last = versions[-1]
    if last.restores and last.state is VersionState.UNFINISHED:
        return last.number  # repeating the command finishes a rollback instead of undoing it
    differs_in_domains = False  # a rollback keeps those
    for version in reversed(versions):
        is_same = differs_in_domains or not _differs(version, specs)
        # After a failure, pick the last good version even if it is already running again.
        is_other = last.state is not VersionState.DEPLOYED or not is_same
        if version.state is VersionState.DEPLOYED and is_other:
            return version.number
        differs_in_domains = is_same and version.source == SHOAL_DOMAIN
    return 0


def _differs(version: AppVersion, specs: Mapping[str, ServiceSpec]) -> bool:
    """Whether a rollback would change anything; a forced restart cannot be undone."""
    return version.services.keys() != specs.keys() or any(
        differing_fields(spec, specs[name]) not in ((), ("restart",))
        for name, spec in version.services.items()
    )


def missing_app(view: View, app: str) -> NotFound:
    """Return the NotFound error for an app that has no services."""
    if not stored_versions(view, app):
        return NotFound(f"app {app} not found")
    return NotFound(
        f"app {app} not found: its services were removed. `shoal rollback {app}` restores them,"
        f" and `shoal app rm {app}` deletes its history"
    )


def _existing(view: View, app: str) -> list[AppVersion]:
    if versions := kept_versions(view, app):
        return versions
    raise NotFound(f"app {app} not found")
