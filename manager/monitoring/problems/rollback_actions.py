"""Puts an app's rollback first among the fixes of a problem that began with a release. Pure."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime
from functools import cache, partial
from shlex import join
from typing import NamedTuple

from msgspec.structs import replace

from manager.apps.history.history_store import read_history
from manager.apps.history.migration_risk import may_have_migrated
from manager.apps.history.releases import History, is_of_settings
from manager.apps.history.version_backups import backups_of
from manager.monitoring.problems.down_backends import OF_REQUESTS, absent_backends
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.last_changes import RECENT, LastChanges
from manager.monitoring.problems.wording import sentences
from manager.orchestration.restarts.unhealthy_members import is_member
from manager.state.app_policies.begun_migrations import has_no_time_limit
from manager.state.service_steps import ServiceSteps
from manager.state.serving import is_unhealthy
from manager.state.view import View
from shoal.model.access.api import Role
from shoal.model.api.problems import (
    KEPT_NETWORKS,
    PARTLY_UPDATED,
    Action,
    Problem,
    ProblemKind,
)
from shoal.model.apps.backup_or_restore import rollback_command
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.defaults import endpoint_of, image_content, image_registry
from shoal.model.formats.wording import utc_text
from shoal.model.git.sources import GitBranch
from shoal.model.ids import TaskID
from shoal.model.services.resources import reservations_of
from shoal.model.spec.service import ServiceSpec
from shoal.model.stored_causes import Why, parse_cause

_OF_WHOLE_APP = (PARTLY_UPDATED, KEPT_NETWORKS)
_OF_SERVICES = ("service/", "image/", "registry/", "port/", "route/", "closed-port/")
_NOT_OF_RELEASE = (ProblemKind.ROLLED_BACK, ProblemKind.DISK_FILLING)


def _demands(spec: ServiceSpec) -> object:
    task = spec.task_template
    placement = (
        (task.placement.constraints, task.placement.max_replicas) if task.placement else ()
    )
    mounts = task.container_spec.mounts if task.container_spec else ()
    return placement, reservations_of(task), {mount.source for mount in mounts}


_DECIDING_PARTS: Mapping[ProblemKind, Callable[[ServiceSpec], object]] = {
    ProblemKind.NO_HOST: _demands,
    ProblemKind.NO_ROOM: _demands,
    ProblemKind.PORT_TAKEN: lambda spec: endpoint_of(spec).ports,
    ProblemKind.IMAGE_MISSING: image_content,
    ProblemKind.REGISTRY_LOGIN: image_registry,
}
"""A rollback ends a problem of these kinds only if it changes this part of the spec."""


class _Release(NamedTuple):
    """The release that an app runs, at least in part, and the one that worked before it."""

    history: History
    new: AppVersion
    old: AppVersion

    @property
    def changed(self) -> set[str]:
        running = self.history.release_of(self.history.live)
        earlier = self.history.release(self.old)
        return {name for name in (*running, *earlier) if running.get(name) != earlier.get(name)}


def with_rollback_actions(
    view: View, problems: Iterable[Problem], facts: Facts
) -> list[Problem]:
    """Add the rollbacks. Each names its version, so that repeating it changes nothing."""
    release_of = cache(partial(_release, view))

    def rollback_actions(problem: Problem) -> Iterator[Action]:
        services = filter(None, map(view.service_named, problem.services))
        apps = sorted({ServiceSteps(view, service.spec).app for service in services} - {""})
        for release in filter(None, map(release_of, apps)):
            if blamed := _blamed(view, release, problem, facts):
                yield from _rollbacks(view, blamed, facts.now)

    return [
        replace(problem, actions=(*rollback_actions(problem), *problem.actions))
        if _may_be_of_release(view, problem)
        else problem
        for problem in problems
    ]


def _may_be_of_release(view: View, problem: Problem) -> bool:
    """A task that may be migrating data must go on, and so must an unhealthy member."""
    task = view.task(TaskID(problem.task_id))
    if task is not None and has_no_time_limit(view, task):
        return False
    if task is not None and is_unhealthy(task) and is_member(view, task):
        return False
    if task is not None and parse_cause(task.status.err).kind is Why.VOLUME_HELD:
        return False
    if absent_backends(view, problem):
        return False
    is_of_app = problem.id.startswith((*_OF_WHOLE_APP, *_OF_SERVICES, OF_REQUESTS))
    return is_of_app and problem.kind not in _NOT_OF_RELEASE


def _release(view: View, app: str) -> _Release | None:
    history = read_history(view, app)
    if not history.versions:
        return None
    running = history.release_of(history.live)
    same = (
        version
        for version in reversed(history.versions)
        if not is_of_settings(version) and history.release(version) == running
    )
    new = next(same, history.last_release_change())
    if new.restores:
        # The release before a rollback is the one that the user has left.
        old = history.numbered(new.restores) if new.state is VersionState.FAILED else None
    else:
        earlier = (v for v in reversed(history.worked()) if v.number < new.number)
        old = next((v for v in earlier if history.release(v) != history.release(new)), None)
    if old is None or history.release(old) == running:
        return None
    return _Release(history, new, old)


def _blamed(view: View, release: _Release, problem: Problem, facts: Facts) -> _Release | None:
    """Return the release that has caused a problem, with the version to go back to."""
    if problem.id.startswith(_OF_WHOLE_APP) or problem.kind in _DECIDING_PARTS:
        return release if _is_cause(release, problem, facts.now) else None
    history, new = release.history, release.new
    changes = LastChanges(view, history, problem, facts)
    if changes.bad_value() is not None:
        return None
    is_touched = not release.changed.isdisjoint(changes.names)
    if new.restores or (problem.id.startswith(OF_REQUESTS) and not is_touched):
        is_suspect = is_touched or problem.id.startswith(OF_REQUESTS)
        is_cause = is_suspect and _began_with(release, problem.since or facts.now)
        return release if is_cause else None
    running = history.release_of(history.live)
    if not is_touched:  # an earlier release has changed them last
        numbers = (running.get(name, 0) for name in changes.names)
        if (last := history.numbered(max(numbers, default=0))) is None:
            return None
        new = last
    earlier = (
        version
        for version in reversed(history.worked())
        if version.number < new.number
        if any(history.release(version).get(n) != running.get(n) for n in changes.names)
    )
    if (best := changes.best_of(earlier)) is None:
        return None
    blamed = _Release(history, new, best)
    return blamed if _began_with(blamed, problem.since or facts.now) else None


def _is_cause(release: _Release, problem: Problem, now: datetime) -> bool:
    history, changed = release.history, release.changed
    if problem.id.startswith(_OF_WHOLE_APP):
        # An edit that has ended a deploy is deployed itself, and still leaves services behind.
        is_behind = problem.id.startswith(PARTLY_UPDATED) and history.lag(history.live).behind
        return bool(is_behind) or release.new.state is not VersionState.DEPLOYED
    if not _began_with(release, problem.since or now):
        return False
    own = [name for name in problem.services if name in history.live]
    part = _DECIDING_PARTS[problem.kind]
    return any(
        (old := release.old.services.get(name)) is None or part(old) != part(history.live[name])
        for name in changed.intersection(own)
    )


def _began_with(release: _Release, since: datetime) -> bool:
    """A rollback keeps variables and secrets, so it is no fix if one of them came between."""
    new = release.new
    if new.state is not VersionState.DEPLOYED:
        return True
    later = (version for version in release.history.versions if version.number > new.number)
    has_new_values = any(
        is_of_settings(version)
        and version.state is not VersionState.DEPLOYED
        and version.created_at <= since
        and version is release.history.current
        for version in later
    )
    return new.created_at <= since < new.updated_at + RECENT and not has_new_values


def _rollbacks(view: View, release: _Release, now: datetime) -> Iterator[Action]:
    history, new, old = release
    app, changed = history.app, release.changed & history.live.keys()
    changes = ((old.services.get(name), history.live[name]) for name in changed)
    is_migrated = may_have_migrated(view, app, changes)
    data = (
        f"Version {new.number} may have migrated data. A rollback leaves the data as it is now,"
        f" so version {old.number} must be able to use it"
    )
    again = f"Correct the project too, or the next deploy brings version {new.number} back"
    if view.keyed(GitBranch, app):
        again = "Revert the commit too, or the next deploy from git brings it back"
    between = (v for v in history.worked() if old.number < v.number)
    releases = {tuple(history.release(version).items()) for version in (old, new, *between)}
    further = f"Version {old.number} is the last one with which the service is known to work"
    further += ". The rollback undoes all later releases of the app"
    yield Action(
        label=f"Roll back to version {old.number}",
        command=join(("shoal", "rollback", app, str(old.number))),
        note=sentences(further * (len(releases) > 2), data * is_migrated, again),
        link=f"/stacks/{app}/versions?to={old.number}",
        role=Role.DEPLOYER,
    )
    if is_migrated and (backups := backups_of(view, history, old, now)):
        yield Action(
            label=f"Or also return to the data of {utc_text(backups[0].taken_at)}, and lose"
            " all later writes",
            command=rollback_command(app, old.number, backups[0].id),
            role=Role.DEPLOYER,
        )
