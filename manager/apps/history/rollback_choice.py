"""Chooses the version of a `shoal rollback`. Pure."""

from manager.apps.history.releases import History, Release
from manager.orchestration.tasks.slots import has_same_tasks
from shoal.model.apps.version_ledger import SUCCEEDED
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.errors import NotFound


def rollback_version(history: History, number: int) -> AppVersion:
    """Return version `number`, or for 0 the newest earlier release that worked."""
    version = history.numbered(number) if number else _default(history)
    if version is not None:
        return version
    missing = f"version {number}" if number else "earlier version that worked"
    if not number and len(history.versions) > 1 and history.worked():
        missing = (
            "earlier version that worked with another release (a rollback keeps variables,"
            " secrets, domains and replicas, and a restart cannot be undone)"
        )
    kept = ", ".join(str(version.number) for version in history.versions)
    raise NotFound(f"app {history.app} has no {missing}; its versions are: {kept}")


def rollback_advice(history: History) -> str:
    """Return the usual rollback with its version, so that repeating it goes no further back."""
    version = _default(history) if history.versions else None
    return f"shoal rollback {history.app} {version.number if version else 'VERSION'}"


def skipped_versions(history: History, restored: AppVersion) -> list[AppVersion]:
    """Return the newest version of each release between the restored and the running one."""
    known = [history.release(restored), history.release_of(history.live)]
    skipped = []
    for version in reversed(history.versions):
        is_between = restored.number < version.number < history.running_number
        if is_between and history.release(version) not in known:
            known.append(history.release(version))
            skipped.append(version)
    return skipped[::-1]


def awaiting_data(history: History) -> int:
    """Return the version of the last rollback if that has failed or kept the data; else 0.

    `--with-data` completes such a rollback. The usual default would be the release it leaves.
    """
    last = history.last_release_change()
    entries = (entry for journal in history.journals.values() for entry in journal)
    has_data = any(entry.has_new_data and entry.app_version == last.number for entry in entries)
    is_complete = has_data and last.state is VersionState.DEPLOYED
    return last.restores if history.numbered(last.restores) and not is_complete else 0


def _default(history: History) -> AppVersion | None:
    last = history.versions[-1]
    if last.restores and last.state is VersionState.UNFINISHED:
        return last  # repeating the command finishes a rollback instead of undoing it
    if is_after_failure(history):
        return next(reversed(history.worked()), None)
    if (other := _other_release(history, history.release_of(history.live))) is not None:
        return other
    # With a single release, it can still take back values that are on trial.
    is_calm = all(has_same_tasks(spec, history.accepted(n)) for n, spec in history.live.items())
    return None if is_calm else next(reversed(history.worked()), None)


def _other_release(history: History, *excluded: Release) -> AppVersion | None:
    return next(
        (v for v in reversed(history.worked()) if history.release(v) not in excluded), None
    )


def is_after_failure(history: History) -> bool:
    """Whether a rollback should restore the last release that worked, even if that runs."""
    last = history.last_release_change()
    if last.state is VersionState.UNFINISHED or _runs_failed_spec(history):
        return True
    if outcome := last_attempt(history):
        return outcome != SUCCEEDED
    since = (version for version in history.worked() if version.number >= last.number)
    return history.release(last) not in map(history.release, since)


def last_attempt(history: History) -> str:
    """Return the outcome of the last deploy if it added no version, or ""."""
    attempt = history.ledger.attempt
    if attempt is None or attempt.after < history.last_release_change().number:
        return ""
    return attempt.outcome


def _runs_failed_spec(history: History) -> bool:
    """A broken release counts until a later version leaves it alone, broken values always."""
    for name, spec in history.live.items():
        version, accepted = history.holder(spec), history.accepted(name)
        if version is None or has_same_tasks(spec, accepted):
            continue
        is_same_release = history.release_number(spec) == history.release_number(accepted)
        if version.state is VersionState.FAILED or (
            version.state is VersionState.DEPLOYED and is_same_release
        ):
            return True
    return False


def way_further_back(history: History, restored: AppVersion) -> str:
    """Return the advice for a rollback that changes nothing."""
    other = _other_release(history, history.release_of(history.live), history.release(restored))
    if other is None:
        return "no other release has worked: deploy a correction, or use `shoal env set`"
    return f"`shoal rollback {history.app} {other.number}` goes to the release before it"
