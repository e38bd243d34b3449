"""The history of an app: which versions it has, and the changes that add one. Pure.

A deploy stores its version before it changes a service. What clients of the Engine API have
made is the newest version without being stored, until somebody is about to change it.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.readiness import IN_PROGRESS, PAUSED, readiness_of, update_state
from manager.store.codec import encode_object
from manager.view import View
from shoal.model.api.apps import HistoryEntry
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState, short_name
from shoal.model.changes import Change, Create, Delete
from shoal.model.defaults import image_of, job_schedule
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.ids import NetworkID
from shoal.model.objects import Service
from shoal.model.shoal_labels import flag_domains
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec_differences import differing_fields, differing_services
from shoal.model.states import UpdateState

KEPT_VERSIONS = 10
VERSION_BYTES = 1 << 20


def current_specs(view: View, app: str) -> dict[str, ServiceSpec]:
    """Return the specs that the app's services have now, by name."""
    return {service.spec.name: service.spec for service in view.services_of_app(app)}


def stored_versions(view: View, app: str) -> list[AppVersion]:
    """Return the stored versions, the oldest first."""
    return sorted(view.all_keyed(AppVersion, app), key=lambda version: version.number)


def next_version(view: View, app: str, source: str, now: datetime) -> AppVersion:
    """Return the app's services in this view as the version after the stored ones."""
    stored = stored_versions(view, app)
    number = stored[-1].number + 1 if stored else 1
    specs = current_specs(view, app)
    targets = (one.target for spec in specs.values() for one in spec.task_template.networks)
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
    """Return what clients of the Engine API have made since the last version, if anything."""
    services, stored = view.services_of_app(app), stored_versions(view, app)
    if not services or (stored and _results_from(stored, current_specs(view, app))):
        return None
    version = next_version(view, app, ENGINE_API, max(one.updated_at for one in services))
    before = dict(stored[-1].services) if stored else {}
    for good in [one for one in stored if one.state is VersionState.DEPLOYED][-1:]:
        # What a failed deploy has rolled back is no change of this version.
        before |= {
            key: one for key, one in good.services.items() if version.services.get(key) == one
        }
    return replace(version, changes=tuple(differing_services(before, version.services)))


def _results_from(stored: Sequence[AppVersion], specs: Mapping[str, ServiceSpec]) -> bool:
    """Whether these are the last version's specs, or the mixture that its failure has left."""
    if stored[-1].state is VersionState.DEPLOYED:
        return stored[-1].services == specs
    return all(
        any(version.services.get(name) == spec for version in stored)
        for name, spec in specs.items()
    )


def kept_versions(view: View, app: str) -> list[AppVersion]:
    """Return the versions that users see, the oldest first."""
    stored, unstored = stored_versions(view, app), unstored_version(view, app)
    return _trimmed([*stored, unstored]) if unstored is not None else stored


def _trimmed(versions: list[AppVersion]) -> list[AppVersion]:
    """Return the newest versions; failures never push out the last one that worked."""
    kept = versions[-KEPT_VERSIONS:]
    good = [version for version in versions if version.state is VersionState.DEPLOYED]
    return [good[-1], *kept[1:]] if good and good[-1].number < kept[0].number else kept


def adding(view: View, version: AppVersion) -> tuple[Change, ...]:
    """Return the changes that store a version and delete those that are too old then."""
    if (size := len(encode_object(version))) > VERSION_BYTES:
        raise InvalidArgument(
            f"the services of app {version.app} are too large together: {size} bytes, the"
            f" limit is {VERSION_BYTES}; move long values into configs, or split the app"
        )
    stored = stored_versions(view, version.app)
    kept = {one.number for one in _trimmed([*stored, version])}
    return (Create(version), *(Delete(one) for one in stored if one.number not in kept))


def current_number(view: View, app: str) -> int:
    """Return the newest version that the services are; 0 if they are a mixture of several."""
    specs = current_specs(view, app)
    same = (one.number for one in kept_versions(view, app) if one.services == specs)
    return max(same, default=0)


def settled(view: View, version: AppVersion) -> AppVersion:
    """Give an unfinished version the outcome that its services show, if they show one.

    Their updates go on after the client has left, but then nobody stores a verdict.
    """
    if version.state is not VersionState.UNFINISHED:
        return version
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
    """Failures from before the deploy do not count."""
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
    current = current_number(view, app)
    return [
        HistoryEntry(
            version=version.number,
            created_at=version.created_at,
            source=version.source,
            state=version.state,
            failed=version.state is VersionState.FAILED,
            current=version.number == current,
            changes=version.changes,
            images={short_name(spec): image_of(spec) for spec in version.services.values()},
            flag_hosts={
                short_name(spec): hosts
                for spec in version.services.values()
                if (hosts := flag_domains(spec.labels))
            },
        )
        for version in versions
    ]


def rollback_version(view: View, app: str, number: int) -> AppVersion:
    """Return the version to go back to; for 0, the last that worked and differs from today."""
    versions = _existing(view, app)
    number = number or _default_number(versions, current_specs(view, app))
    for version in versions:
        if version.number == number:
            return version
    missing = f"version {number}" if number else "earlier version that worked"
    if not number and any(one.state is VersionState.DEPLOYED for one in versions[:-1]):
        missing = "earlier version that differs from what runs (a restart cannot be undone)"
    kept = ", ".join(str(version.number) for version in versions)
    raise NotFound(f"app {app} has no {missing}; its versions are: {kept}")


def _default_number(versions: Sequence[AppVersion], specs: Mapping[str, ServiceSpec]) -> int:
    last = versions[-1]
    if last.restores and last.state is VersionState.UNFINISHED:
        return last.number  # the same command finishes a rollback, and does not undo it
    for version in reversed(versions):
        # After a failure the last good version is meant, even if it runs again already.
        is_other = last.state is not VersionState.DEPLOYED or _differs(version, specs)
        if version.state is VersionState.DEPLOYED and is_other:
            return version.number
    return 0


def _differs(version: AppVersion, specs: Mapping[str, ServiceSpec]) -> bool:
    """Whether going back would change anything; a forced restart cannot be undone."""
    return version.services.keys() != specs.keys() or any(
        differing_fields(spec, specs[name]) not in ((), ("restart",))
        for name, spec in version.services.items()
    )


def missing_app(view: View, app: str) -> NotFound:
    """Return the error for a request that needs the services of an app without any."""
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
