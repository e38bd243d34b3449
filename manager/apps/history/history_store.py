"""The one reader and the one writer of an app's history. Pure."""

from itertools import chain

from msgspec.structs import replace

from manager.apps.history.adoption import adopted_history
from manager.apps.history.engine_api_changes import with_overrides, with_overtaken
from manager.apps.history.journal_outcomes import with_outcomes
from manager.apps.history.releases import History
from manager.apps.history.version_backups import kept_backups
from manager.apps.history.versions import running_rollout, stored_versions
from manager.state.keyed_changes import insert, put
from manager.state.view import View
from manager.store.codec import encode_object
from shoal.model.apps.scale import are_same_specs
from shoal.model.apps.version_ledger import AppLedger
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState
from shoal.model.changes import Change, Delete, Update
from shoal.model.errors import InvalidArgument, NotFound

VERSION_BYTES = 1 << 20


def read_history(view: View, app: str) -> History:
    """Return the stored history, with what the services' journals have added since."""
    stored = with_outcomes(view, adopted_history(view, app))
    if (history := with_overrides(view, stored)) is not stored:
        history = with_outcomes(view, history)
    if (overtaken := with_overtaken(view, history)) is not history:
        history = overtaken if running_rollout(view, app) else with_outcomes(view, overtaken)
    if history is not stored:
        return _trimmed(view, history)
    for last in history.versions[-1:]:
        is_scaled = last.services != history.live and are_same_specs(
            last.services, history.live
        )
        if is_scaled and last.state is VersionState.DEPLOYED and not running_rollout(view, app):
            # A rollback that brings back a removed service gives it its last replicas.
            return history.with_version(replace(last, services=history.live))
    return history


def existing_history(view: View, app: str) -> History:
    if not (history := read_history(view, app)).versions:
        raise NotFound(f"app {app} not found")
    return history


def history_changes(view: View, history: History) -> tuple[Change, ...]:
    """Return the changes that store a history which was read from this view."""
    if not history.versions:
        return ()
    stored = {version.number: version for version in stored_versions(view, history.app)}
    history = _trimmed(view, history)
    changes: list[Change] = []
    for version in history.versions:
        if (before := stored.pop(version.number, None)) is None:
            _check_size(version)
            changes.append(insert(version))
        elif before != version:
            changes.append(Update(version))
    changes += map(Delete, stored.values())
    if view.keyed(AppLedger, history.app) != history.ledger:
        changes.append(put(view, history.ledger))
    return tuple(changes)


def _trimmed(view: View, history: History) -> History:
    """Also keep the versions that `docker service rollback` or `--with-data` would restore."""
    rollout = running_rollout(view, history.app)
    goes_on = history.versions[-1].source == ENGINE_API
    holders = (history.holder(one.previous_spec) for one in view.services_of_app(history.app))
    needed = [version.number for version in holders if version is not None]
    backups = kept_backups(view, history.app, history.versions[-1].created_at)
    needed += [backup.of for backup in backups]
    return history.trimmed(chain(needed, [rollout.app_version] if rollout and goes_on else []))


def _check_size(version: AppVersion) -> None:
    if (size := len(encode_object(version))) > VERSION_BYTES:
        raise InvalidArgument(
            f"the services of app {version.app} are too large together: {size} bytes, the"
            f" limit is {VERSION_BYTES}; move long values into configs, or split the app"
        )
