"""Volume problems and fixes. Fixes affect data, so they are CLI commands, not buttons."""

from collections import defaultdict
from collections.abc import Iterator
from datetime import timedelta
from shlex import join

from msgspec.structs import replace

from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.service_actions import action_of, edit_project
from manager.monitoring.problems.wording import listed, sentences
from manager.orchestration.scheduler.anonymous_claims import pinning_paths
from manager.orchestration.scheduler.path_pins import leave_step, pins_of
from manager.orchestration.scheduler.replicated_volumes import replicated
from manager.orchestration.scheduler.volume_advice import KeptCopy
from manager.orchestration.scheduler.volume_hosts import VolumeHosts, current_spec
from manager.state.view import View
from shoal.model.api.problems import Action, Problem, ProblemKind, Severity
from shoal.model.apps.versions import app_of
from shoal.model.objects import Task
from shoal.model.stored_causes import Why, parse_cause
from shoal.model.volumes.locations import OutdatedCopy

START_EMPTY = "Start elsewhere with an empty volume"
_REPLACE_MEMBER = (
    "If {} is gone for good, remove this member with its program's own commands, and start it"
    " elsewhere with an empty volume"
)
_SHOWN_FOR = timedelta(days=7)


def volume_actions(view: View, task: Task | None) -> Iterator[Action]:
    """Yield fixes for a task that waits for its volumes, data-preserving ones first."""
    kind = parse_cause(task.status.err if task is not None else "").kind
    if task is not None and kind is Why.WAITS_FOR_PATH:
        spec = current_spec(view, task)
        for pin in pins_of(view, spec)[:1]:
            label = f"Start on another node: copy {pin.path} there first, or it starts empty"
            yield action_of(label, leave_step(view, spec, pin))
    if task is None or kind not in (Why.WAITS_FOR_VOLUME, Why.VOLUMES_APART):
        return
    hosts = VolumeHosts(view)
    required = hosts.required(task, spreads=False)
    if not required or replicated(view, required):  # those have a problem of their own
        return
    advice = hosts.advice(task, required)
    paths = pinning_paths(view, view.service(task.service_id))
    titles = {name: f"{path} of {task.service_spec.name}" for path, name in paths.items()}
    volumes = listed([titles.get(name, name) for name in required])
    if advice.move:
        yield Action(label=f"Move volume {volumes} with its data", command=advice.move)
    if advice.rejoin:
        return  # the problem offers to activate the node
    if advice.binds:
        label, app = f"If the app only reads {advice.binds}", app_of(task.service_spec.labels)
        yield edit_project(view, app, label, "add :ro to those mounts")
    if advice.kept:
        yield return_to(advice.kept)
    if advice.restore:
        since = " since then" * bool(advice.kept)
        saved = f"you saved volume {volumes} with `shoal volume backup`{since}"
        label = f"If {saved}, restore that file"
        yield Action(label=label, command=advice.restore)
    gone = "its data" if advice.is_missing else "the node"
    label = _REPLACE_MEMBER.format(gone) if advice.is_member else START_EMPTY
    yield action_of(label, advice.abandon)


def return_to(copy: KeptCopy) -> Action:
    label = f"Return to {copy.title}, without the changes since then"
    return Action(label=label, command=copy.command)


def starting_empty(view: View, task: Task | None) -> Iterator[Action]:
    """Yield the last resort for a task that an anonymous volume pins, for its node's problem.

    The user may not know of that volume, or need its data.
    """
    if task is not None and pinning_paths(view, view.service(task.service_id)):
        label = f"Start {task.service_spec.name} elsewhere with empty volumes, without its data"
        last_resort = (a for a in volume_actions(view, task) if a.label == START_EMPTY)
        yield from (replace(action, label=label) for action in last_resort)


def left_behind(view: View, facts: Facts) -> Iterator[Problem]:
    """Warn about services that moved and left their anonymous volumes on another node."""
    groups = defaultdict[tuple[str, str], list[OutdatedCopy]](list)
    for copy in view.all_keyed(OutdatedCopy):
        is_recent = facts.now - copy.created_at < _SHOWN_FOR
        if copy.path and is_recent and view.service_named(copy.service) is not None:
            groups[copy.service, copy.hostname].append(copy)
    for (service, host), copies in groups.items():
        newest = {c.path: c for c in sorted(copies, key=lambda copy: copy.created_at)}
        last = [copy.volume for copy in newest.values()]
        every = [copy.volume for copy in copies]
        yield Problem(
            id=f"volume/{service}/{host}",
            kind=ProblemKind.VOLUME_LEFT,
            severity=Severity.WARNING,
            title=f"{service} runs without its earlier data in {listed(newest)}",
            reason=sentences(
                f"That data is in an anonymous volume on {host}, which is kept: {listed(last)}",
                "A named volume would keep the service with its data",
            ),
            since=max(copy.created_at for copy in copies),
            services=(service,),
            hosts=(host,),
            actions=(
                Action(
                    label="Return to the earlier data, and leave the newer data behind",
                    command=f"shoal volume use {join((*last, '--node', host))}",
                ),
                Action(
                    label="Delete the earlier data",
                    command=f"shoal volume rm {join((*every, '--node', host))}",
                ),
            ),
        )
