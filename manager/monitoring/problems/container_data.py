"""Services that have a database or uploads outside their volumes."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import datetime
from shlex import quote

from msgspec.structs import replace

from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.left_files import left_files
from manager.monitoring.problems.service_actions import ServiceActions, edit_project
from manager.monitoring.problems.wording import listed, sentences
from manager.state.app_policies import container_data as rule
from manager.state.app_policies.kept_files import holders
from manager.state.service_steps import compose_key, deploy_step, is_pasted_app
from manager.state.view import View, is_lost
from shoal.model.access.api import Role
from shoal.model.api.problems import OUTSIDE_VOLUMES, Action, Problem, ProblemKind, Severity
from shoal.model.apps.versions import app_of, short_name
from shoal.model.autoscaling.settings import most_replicas
from shoal.model.canary.records import is_candidate
from shoal.model.defaults import Mode, mode_of
from shoal.model.formats.wording import utc_text
from shoal.model.ids import ServiceID
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.container_data import UPLOADS, ContainerData


def data_outside_volumes(view: View, facts: Facts) -> Iterator[Problem]:
    """Yield one warning for each such service, also if the container has been replaced."""
    left = {problem.id: problem for problem in left_files(view, facts)}
    for problem in _found_data(view, facts):
        if (other := left.pop(problem.id, None)) is None:
            yield problem
            continue
        yield replace(
            problem,
            reason=sentences(problem.reason, other.reason),
            hosts=tuple(sorted({*problem.hosts, *other.hosts})),
            actions=(*problem.actions, *other.actions),
        )
    yield from left.values()


def _found_data(view: View, facts: Facts) -> Iterator[Problem]:
    reported = defaultdict[str, list[tuple[str, ContainerData]]](list)
    for node in view.nodes():
        usage = facts.usages.get(node.id)
        for data in usage.container_data if usage and not is_lost(node) else ():
            reported[data.service].append((node.name, data))
    for service_id, reports in reported.items():
        service = view.service(ServiceID(service_id))
        if service is None or not rule.is_checked(view, service.spec):
            continue
        if is_candidate(service.spec.labels):  # the commands that end a canary name its files
            continue
        judged = ((host, rule.at_risk(service.spec, data)) for host, data in reports)
        if kept := [(host, data) for host, data in judged if data.found]:
            hosts = sorted({host for host, _ in kept})
            yield _problem(view, service, [data for _, data in kept], hosts, facts.now)


def _problem(
    view: View,
    service: Service,
    reports: Sequence[ContainerData],
    hosts: Sequence[str],
    now: datetime,
) -> Problem:
    # The container that has run longest probably has the data, and not its successors.
    longest = sorted(reports, key=lambda data: data.run_time(now), reverse=True)
    spec, statuses = service.spec, (task.status.container for task in holders(view, service))
    passed_on = {status.container_id for status in statuses if status is not None}
    present = [data for data in longest if not data.ended_at or data.container in passed_on]
    left = [data for data in longest if data not in present]
    lost = next(iter(left), None)
    ended = next((data for data in left if data.container), None)
    paths = sorted({finding.path for data in reports for finding in data.found})
    return Problem(
        id=OUTSIDE_VOLUMES + spec.name,
        kind=ProblemKind.VOLUME_LEFT,
        severity=Severity.WARNING,
        title=f"{spec.name} has {'left' if lost else 'written'} data outside its volumes:"
        f" {listed(paths)}",
        reason=sentences(
            _risk(present[0]) if present else "",
            *(_loss(data) for data in dict.fromkeys((lost, ended)) if data),
            _note_on_replicas(spec, reports),
        ),
        services=(spec.name,),
        hosts=tuple(hosts),
        actions=(
            *(_steps(view, spec, present, ended) or [_mount(view, spec, reports[0])]),
            _ignore(view, spec, paths),
        ),
    )


def _risk(data: ContainerData) -> str:
    anonymous = any(finding.anonymous_volume for finding in data.found)
    return (
        "After a deploy that changes its container, or the loss of its node, the service starts"
        f" without {rule.described(data.found)}. No backup has those files"
        + (
            ". Only a single replica keeps an anonymous volume at a restart"
            if anonymous
            else ""
        )
    )


def _loss(data: ContainerData) -> str:
    when = utc_text(data.ended_at or data.started_at)
    lost = f"A container that ended at {when} had {rule.described(data.found)}"
    if not data.container:
        return f"{lost}. That container has been removed, so the data is lost"
    return (
        f"{lost}, which new containers do not get. You can copy the files until later tasks"
        " push that container out of the task history"
    )


def _note_on_replicas(spec: ServiceSpec, reports: Sequence[ContainerData]) -> str:
    is_single = mode_of(spec) is Mode.REPLICATED and most_replicas(spec) <= 1
    if is_single or all(finding.kind == UPLOADS for data in reports for finding in data.found):
        return ""
    return (
        "Each replica has its own files, and sharing a volume can corrupt a database: run 1"
        " replica, or use a database server"
    )


def _steps(
    view: View, spec: ServiceSpec, present: Sequence[ContainerData], ended: ContainerData | None
) -> list[Action]:
    """For a copy by hand the service stops first, so that the copy misses no write."""
    app, steps = app_of(spec.labels), list[Action]()
    sources = present or ([ended] if ended else [])
    if any(finding.kind != UPLOADS for data in sources for finding in data.found):
        sources = sources[:1]  # only uploads can be merged
    found = [finding for data in sources for finding in data.found]
    if present and not ended and rule.fits_new_volumes(spec, found):
        advice = rule.new_volume_advice(view, spec, found)
        return [edit_project(view, app, "Keep the files in a volume", advice)]
    if any(not data.ended_at for data in present):
        stop = f"shoal app stop -y {quote(f'{app}/{short_name(spec)}')}"
        steps.append(
            Action(
                label="Stop the service; its container stays", command=stop, role=Role.DEPLOYER
            )
        )
    if sources:
        copy = rule.copy_command(spec, sources)
        steps += _copying(view, app, copy, rule.volume_advice(spec, found))
    actions = [
        replace(step, label=f"{number}. {step.label}") for number, step in enumerate(steps, 1)
    ]
    if present and ended:
        label = "To go on with the ended container's files instead, copy those"
        actions.append(
            Action(label=label, command=rule.copy_command(spec, [ended]), role=Role.DEPLOYER)
        )
    return actions


def _copying(view: View, app: str, copy: str, advice: str) -> list[Action]:
    """Return the steps that fill volumes from folders, which only `shoal deploy` can read."""
    if not is_pasted_app(view, app):
        return [
            Action(
                label="Copy the files into the project's directory",
                command=copy,
                role=Role.DEPLOYER,
            ),
            edit_project(view, app, "Keep them in a volume", advice),
        ]
    note = (
        f"First save the app's Compose file from the dashboard there. In that copy, {advice}."
    )
    return [
        Action(label="Copy the files into a new directory", command=copy, role=Role.DEPLOYER),
        Action(
            label="Deploy from that directory",
            command=deploy_step(view, app).command,
            note=note,
            role=Role.DEPLOYER,
        ),
    ]


def _mount(view: View, spec: ServiceSpec, data: ContainerData) -> Action:
    paths = listed(finding.path for finding in data.found)
    edit = f"add a volume for {paths} to {compose_key(spec, 'volumes')}"
    return edit_project(view, app_of(spec.labels), "Keep new data", edit)


def _ignore(view: View, spec: ServiceSpec, paths: Sequence[str]) -> Action:
    label = rule.ignoring_label(spec, paths)
    return ServiceActions(view, [spec]).add_label(
        "If the files may be lost, ignore them", label
    )
