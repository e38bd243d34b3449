"""Chooses which of an app's ended services a start runs again. Pure."""

from collections.abc import Collection, Iterable

from msgspec import Struct, field

from manager.apps.plan.reruns import NeedsAdmin
from manager.apps.services.new_data import new_data
from manager.orchestration.tasks.readiness import Readiness, readiness_of
from manager.state.app_policies.role_table import (
    Occasion,
    command_for,
    dependencies_of,
    exit_notice,
    left_to_admin,
    other_data_notice,
    ruling,
)
from manager.state.view import View, is_stopped
from shoal.model.apps.versions import short_name
from shoal.model.defaults import is_job, job_schedule
from shoal.model.objects import Service


class EndedChoice(Struct):
    """The services, by their full names, whose ended slots get new tasks.

    Attributes:
        failed: those with a slot whose restart policy has given up.
        completed: those with a slot that has exited with 0.
        notices: why others stay as they are, and how to run them.
    """

    failed: set[str] = field(default_factory=set)
    completed: set[str] = field(default_factory=set)
    notices: list[str] = field(default_factory=list)


def choose_ended(
    view: View,
    services: Iterable[Service],
    named: Collection[str],
    needs_admin: NeedsAdmin,
    *,
    restarts: bool,
    is_whole_app: bool,
) -> EndedChoice:
    """Choose among the services of a start or restart; the user has `named` some of them."""
    choice = EndedChoice()
    for service in (service for service in services if not job_schedule(service.spec)):
        tasks = readiness_of(view, service)
        spec = service.spec
        is_named = service.spec.name in named
        has_ended = tasks.given_up or (tasks.completed and not is_job(spec))
        if has_ended and not is_named and needs_admin(spec):
            choice.notices.append(left_to_admin(spec))
            continue
        if tasks.given_up:
            _choose_failed(view, service, choice, is_named=is_named)
        if not tasks.completed:
            continue
        occasion = Occasion.START_AFTER_STOP
        if is_named:
            occasion = Occasion.RESTART if restarts else Occasion.NAMED_START
        elif is_whole_app and not (restarts or is_stopped(view, service)):
            occasion = Occasion.START
        _choose_completed(view, service, tasks, occasion, choice)
    return choice


def _choose_failed(
    view: View, service: Service, choice: EndedChoice, *, is_named: bool
) -> None:
    spec = service.spec
    if is_named or ruling(view, service, Occasion.START_AFTER_FAILURE).runs:
        choice.failed.add(spec.name)
    else:
        to_start = f"To run it again, use {command_for('app start', spec)}"
        choice.notices.append(f"job {short_name(spec)} has failed. {to_start}")


def _choose_completed(
    view: View, service: Service, tasks: Readiness, occasion: Occasion, choice: EndedChoice
) -> None:
    spec, found = service.spec, ruling(view, service, occasion, tasks.completed)
    is_partial = len(tasks.completed) < tasks.desired
    if found.runs:
        choice.completed.add(spec.name)
        return
    if is_partial and is_job(spec):
        return  # its run goes on
    data = new_data(view, (service, *dependencies_of(view, service)))
    if data.owners and ruling(view, service, Occasion.OTHER_DATA, tasks.completed).tells:
        choice.notices.append(other_data_notice(spec, data.description))
    elif found.tells:
        choice.notices.append(exit_notice(spec, found, is_partial=is_partial))
