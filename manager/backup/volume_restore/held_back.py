"""Keeps restored services stopped until their dependencies have started. Pure.

The end of the holds would start all services of the restored volumes at once.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.history.versions import running_rollout
from manager.apps.rollout.service_stops import stopping
from manager.backup.volume_restore.clients import should_run
from manager.backup.volumes.volume_users import services_using
from manager.state.app_policies.dependencies import stored_dependencies
from manager.state.keyed_changes import delete
from manager.state.view import View, is_stopped
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.changes import Change, Update


def volume_users(view: View, restore: AppRestore) -> set[str]:
    return {s.spec.name for v in restore.volumes for s in services_using(view, v.volume)}


def dependencies_among(
    declared: Mapping[str, Mapping[str, str]], name: str, names: Collection[str]
) -> dict[str, str]:
    """Return a service's conditions on `names`, also those of the other services between."""
    found: dict[str, str] = {}
    between = [name]
    for service in between:
        for other, condition in declared.get(service, {}).items():
            if other in names:
                found.setdefault(other, condition)
            elif other not in between:
                between.append(other)
    found.pop(name, None)
    return found


def holding_back(
    view: View, restore: AppRestore, check: RestoreCheck | None, now: datetime
) -> Sequence[Change]:
    """Stop the volumes' services that depend on another service which the restore starts.

    A deploy has its own order, and a stop would end it.
    """
    if check is None or running_rollout(view, restore.app):
        return ()
    names, stops = stopping_dependents(view, restore, check, now)
    held = (*check.held_back, *names)
    return (Update(replace(check, held_back=held)), *stops) if names else ()


def stopping_dependents(
    view: View, restore: AppRestore, check: RestoreCheck, now: datetime
) -> tuple[tuple[str, ...], tuple[Change, ...]]:
    """Return the names of the services to hold back, and the changes that stop them."""
    users, declared = volume_users(view, restore), stored_dependencies(view, restore.app)
    services = filter(None, map(view.service_named, sorted({*users, *check.clients})))
    running = {s.spec.name: s for s in services if should_run(view, s)}
    later = {
        name: service
        for name, service in running.items()
        if name in users and dependencies_among(declared, name, running)
    }
    stops = (change for service in later.values() for change in stopping(view, service, now))
    return tuple(later), tuple(stops)


def releasing(view: View, check: RestoreCheck | None, now: datetime) -> Iterator[Change]:
    """Start the services whose turn has not come. A restore that ends leaves none stopped."""
    left = set(check.held_back).difference(check.started) if check is not None else ()
    for service in filter(None, map(view.service_named, sorted(left))):
        if is_stopped(view, service):
            yield Update(replace(service, updated_at=now))
            yield from delete(view, ServiceStop, service.id)
