"""Puts a new value first among the fixes after a variable or secret has failed. Pure.

Neither a rollback nor a change of the Compose file replaces a stored value.
"""

from collections.abc import Iterable, Iterator
from shlex import join

from msgspec.structs import replace

from manager.apps.history.history_store import read_history
from manager.state.view import View
from shoal.model.api.problems import PARTLY_UPDATED, Action, Problem, ProblemKind
from shoal.model.apps.settings import secret_key
from shoal.model.apps.versions import SHOAL_ENV, SHOAL_SECRET, AppVersion, VersionState, app_of
from shoal.model.spec.task import SecretReference

_OF_PROGRAMS = (
    ProblemKind.ROLLED_BACK,
    ProblemKind.ROLLOUT_STUCK,
    ProblemKind.CRASH_LOOP,
    ProblemKind.TASK_FAILED,
    ProblemKind.UNHEALTHY,
)


def with_new_values(view: View, problems: Iterable[Problem]) -> list[Problem]:
    return [replace(one, actions=(*_new_values(view, one), *one.actions)) for one in problems]


def _new_values(view: View, problem: Problem) -> Iterator[Action]:
    is_of_app = problem.id.startswith((PARTLY_UPDATED, "service/"))
    if not (is_of_app and problem.kind in _OF_PROGRAMS and problem.services):
        return
    service = view.service_named(problem.services[0])
    app = app_of(service.spec.labels) if service else ""
    if not app or len(versions := read_history(view, app).versions) < 2:
        return
    before, last = versions[-2:]
    if last.state is not VersionState.FAILED or last.source not in (SHOAL_ENV, SHOAL_SECRET):
        return
    if all(before.services.get(name) == last.services.get(name) for name in problem.services):
        return
    commands = [("shoal", "env", "set", "NAME=VALUE", "--app", app)]
    if last.source == SHOAL_SECRET:
        names = {one.secret_name for one in _secrets(last) - _secrets(before)}
        keys = sorted(secret_key(app, name) or "NAME" for name in names) or ["NAME"]
        commands = [("shoal", "secret", "set", key, "--app", app) for key in keys]
    yield Action(
        label=f"Replace the value that has failed in version {last.number}",
        command=" && ".join(map(join, commands)),
        link=f"/stacks/{app}/environment",
    )


def _secrets(version: AppVersion) -> set[SecretReference]:
    containers = (spec.task_template.container_spec for spec in version.services.values())
    return {secret for container in containers if container for secret in container.secrets}
