"""Chooses which of an app's ended services a start runs again. Pure."""

from collections.abc import Collection, Iterable
from shlex import quote

from msgspec import Struct, field

from manager.apps.plan.reruns import NeedsAdmin
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.lifecycle.ended_services import (
    left_to_admin,
    starts_with_deploy,
    why_not_started,
)
from manager.state.view import View, is_stopped
from shoal.model.apps.versions import app_of, short_name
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
    is_whole_start: bool,
) -> EndedChoice:
    """Choose among the services of a start; the user has `named` some of them.

    Only the start of a whole app repeats what may be finished work, without being told to.
    """
    choice = EndedChoice()
    for service in (service for service in services if not job_schedule(service.spec)):
        tasks, name, key = (
            readiness_of(view, service),
            service.spec.name,
            short_name(service.spec),
        )
        target = quote(f"{app_of(service.spec.labels)}/{key}")
        to_start = f"To run it again, use `shoal app start {target}`"
        has_ended = tasks.given_up or (tasks.completed and not is_job(service.spec))
        if has_ended and name not in named and needs_admin(service.spec):
            choice.notices.append(left_to_admin(service.spec))
            continue
        if tasks.given_up and is_job(service.spec) and name not in named:
            choice.notices.append(f"job {key} has failed. {to_start}")
        elif tasks.given_up:
            choice.failed.add(name)
        if not tasks.completed:
            continue
        if is_job(service.spec):
            if name in named and tasks.is_ready:
                to_run = f"To run it again, use `shoal run {target}`"
                choice.notices.append(f"job {key} has completed. {to_run}")
        elif name not in named and (why := why_not_started(view, service, tasks.completed)):
            choice.notices.append(
                f"service {key} has exited with 0, and may be meant to run once; it is not"
                f" started, because {why}. {to_start}"
            )
        elif (
            name in named
            or (is_whole_start and not is_stopped(view, service))
            or starts_with_deploy(view, service, tasks.completed)
        ):
            choice.completed.add(name)
    return choice
