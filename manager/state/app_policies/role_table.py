"""Says what each command does with a service that has ended: run, leave or tell. Pure.

Leaving a server ended costs its owner one more command, but a seed that runs twice may damage
data. So a service that may have finished its work does not run again by itself if it can reach
data, also through another service. `docs/design/jobs.md` prints `TABLE`.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from shlex import quote
from typing import NamedTuple

from manager.state.app_policies.dependencies import all_dependencies, stored_dependencies
from manager.state.app_policies.roles import Kind, Sign, is_older, role
from manager.state.app_policies.service_data import has_data
from manager.state.slot_marks import stays_ended
from manager.state.view import View
from shoal.model.apps.versions import app_of, short_name
from shoal.model.objects import Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.stored_causes import Why, parse_cause


class Occasion(Enum):
    """What happens to a service that has exited with 0, in the words of the design page."""

    FIRST_EXIT = "The service has no `restart` key, and exits during its first deploy."
    LATER_EXIT = "The service has no `restart` key, and exits at any later time."
    DEPLOY = "You deploy or roll back, and the service is unchanged."
    REPLACED_DEPENDENCY = (
        "A deploy, rollback, update or change of settings replaces the tasks of a dependency."
    )
    NAMED_DEPLOY = (
        "You name the service in `shoal deploy SERVICE`, and every named service has completed."
        " A dependency has got a new task since the service last ran."
    )
    EMPTIED_DATA = (
        "You deploy, all data of the service and its dependencies is [new](#new-data), and"
        " another service depends on it with `service_completed_successfully`."
    )
    OTHER_DATA = "The service's data is restored, or is new in any other case."
    START = "You run `shoal app start APP`, and the app was not stopped."
    START_AFTER_STOP = (
        "You run `shoal app start APP` after `shoal app stop`, or you start or restart a"
        " service that depends on this one."
    )
    NAMED_START = "You run `shoal app start APP/SERVICE`."
    RESTART = "You run `shoal app restart` for the whole app or for this service."
    RESTARTED_DEPENDENCY = (
        "You restart a dependency for which the service has `restart: true` in `depends_on`."
    )
    SCALE = "You run `shoal scale` for the service."
    START_AFTER_FAILURE = (
        "The service has failed instead of exiting with 0, and was not stopped since. You run"
        " `shoal app start` or `shoal app restart` without naming it."
    )


class Answer(Enum):
    """To tell is to leave the service ended, and to print the command that runs it."""

    RUN = "Runs"
    RUN_WITHOUT_DATA = "Runs if it has no data"
    TELL = "Prints a hint"
    LEAVE = "Stays ended"


RUN, NO_DATA, TELL, LEAVE = Answer
COLUMNS = (Kind.SERVER, Kind.WORKER, Kind.UNDECIDED, Kind.JOB)
"""A probable job counts as undecided. A cron job has no column: only its schedule runs it."""

# fmt: off
TABLE: Mapping[Occasion, Sequence[Answer]] = {
    #                               server   worker   undecided  job
    Occasion.FIRST_EXIT:           (LEAVE,   LEAVE,   LEAVE,     LEAVE),
    Occasion.LATER_EXIT:           (RUN,     RUN,     LEAVE,     LEAVE),
    Occasion.DEPLOY:               (RUN,     NO_DATA, TELL,      TELL),
    Occasion.REPLACED_DEPENDENCY:  (NO_DATA, NO_DATA, NO_DATA,   NO_DATA),
    Occasion.NAMED_DEPLOY:         (RUN,     RUN,     RUN,       RUN),
    Occasion.EMPTIED_DATA:         (RUN,     RUN,     RUN,       RUN),
    Occasion.OTHER_DATA:           (TELL,    TELL,    TELL,      TELL),
    Occasion.START:                (RUN,     NO_DATA, NO_DATA,   LEAVE),
    Occasion.START_AFTER_STOP:     (RUN,     NO_DATA, TELL,      LEAVE),
    Occasion.NAMED_START:          (RUN,     RUN,     RUN,       TELL),
    Occasion.RESTART:              (RUN,     RUN,     RUN,       LEAVE),
    Occasion.RESTARTED_DEPENDENCY: (TELL,    TELL,    TELL,      TELL),
    Occasion.SCALE:                (TELL,    TELL,    TELL,      LEAVE),
    Occasion.START_AFTER_FAILURE:  (RUN,     RUN,     RUN,       TELL),
}
# fmt: on


class Ruling(NamedTuple):
    """A cell of the table for one service. `why_not` names the data that keeps it ended."""

    kind: Kind
    runs: bool
    tells: bool
    why_not: str = ""


def ruling(
    view: View,
    service: Service,
    occasion: Occasion,
    completed: Sequence[Task] = (),
    dependencies: Iterable[Service] | None = None,
) -> Ruling:
    """Look up a service whose `completed` tasks have exited with 0.

    A plan passes the `dependencies`, also indirect ones, that the service is going to have.
    """
    kind = _column(view, service, occasion, completed)
    answer = TABLE[occasion][COLUMNS.index(kind)] if kind in COLUMNS else LEAVE
    if answer is not NO_DATA:
        return Ruling(kind, runs=answer is RUN, tells=answer is TELL)
    others = dependencies_of(view, service) if dependencies is None else dependencies
    why_not = _data_in_reach(view, service, others)
    return Ruling(kind, runs=not why_not, tells=bool(why_not), why_not=why_not)


def _column(
    view: View, service: Service, occasion: Occasion, completed: Sequence[Task]
) -> Kind:
    """Return the service's role, unless its tasks show that its work is not finished."""
    kind, reason, _ = role(view, service)
    kind = Kind.UNDECIDED if kind.is_undecided else kind
    if occasion is Occasion.LATER_EXIT and reason in (Sign.AWAITED_SETUP, Sign.LISTENS):
        return Kind.UNDECIDED
    if not completed or kind in (Kind.JOB, Kind.CRON_JOB):
        return kind
    if all(was_stopped_by_hand(task) or stays_ended(task) for task in completed):
        return Kind.SERVER
    others_run = any(t.wanted and not t.ended for t in view.tasks_of_service(service.id))
    return Kind.WORKER if kind is Kind.UNDECIDED and others_run else kind


def _data_in_reach(view: View, service: Service, dependencies: Iterable[Service]) -> str:
    for other in (service, *dependencies):
        if has_data(view, other):
            return f"{short_name(other.spec)} has data"
    if is_older(view, service):
        return "Shoal has no record of the deploy that created it"
    return ""


def dependencies_of(view: View, service: Service) -> list[Service]:
    """Return the direct and indirect dependencies of a service, the nearest first."""
    waits = stored_dependencies(view, app_of(service.spec.labels))
    names = all_dependencies(waits, service.spec.name)
    return list(filter(None, map(view.service_named, names)))


def was_stopped_by_hand(task: Task) -> bool:
    return parse_cause(task.status.message).kind is Why.STOPPED_BY_HAND


# -- what to tell ----


def command_for(verb: str, spec: ServiceSpec) -> str:
    """Return a command for one service, such as `shoal run shop/seed`, in backquotes."""
    return f"`shoal {verb} {quote(f'{app_of(spec.labels)}/{short_name(spec)}')}`"


def exit_notice(spec: ServiceSpec, found: Ruling, *, is_partial: bool) -> str:
    """Tell of a service that stays ended. `is_partial`: only some replicas have exited."""
    key = short_name(spec)
    if found.kind is Kind.JOB:
        return f"job {key} has completed. To run it again, use {command_for('run', spec)}"
    what = f"service {key} has exited with 0, and may be meant to run once"
    if is_partial:
        what = f"a replica of service {key} has exited with 0"
    because = f", because {found.why_not}" if found.why_not else ""
    to_start = f"To run it again, use {command_for('app start', spec)}"
    return f"{what}; it is not started{because}. {to_start}"


def other_data_notice(spec: ServiceSpec, change: str) -> str:
    """Tell of a finished job whose data is replaced; `change` says how."""
    return (
        f"job {short_name(spec)} does not run again, although {change}. If it is needed, run"
        f" {command_for('run', spec)}"
    )


def left_to_admin(spec: ServiceSpec) -> str:
    """Return the notice about a privileged service that a deployer's command leaves ended."""
    return f"service {short_name(spec)} has ended, and only an admin may start it"
