"""Builds the `AppPlacement` that a deploy writes together with its version."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.intents.kinds import Restore
from manager.apps.plan.placement.colocation_notices import (
    crowding_warnings,
    group_notices,
    share_warnings,
    splitting_risks,
)
from manager.apps.plan.placement.groups import Candidate, Grouping, Reason
from manager.apps.plan.placement.host_call_notices import host_call_report
from manager.apps.plan.placement.left_data import path_risks, with_renewal
from manager.apps.plan.placement.member_notices import MemberReport
from manager.apps.plan.placement.members import Member, members_of, with_groups
from manager.apps.plan.placement.node_choice import NodeChoice
from manager.apps.plan.placement.path_needs import PathNeed, path_needs
from manager.apps.plan.placement.path_rules import PathOutcome, node_names
from manager.apps.plan.placement.port_needs import PortNeeds
from manager.apps.plan.placement.room import Room
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action
from manager.apps.render.target import Target
from manager.apps.services.mount_summary import SUBJECTS, PathLine, merged_lines
from manager.state.keyed_changes import put
from manager.state.view import View
from manager.store.tables import Tables
from shoal.model.api.node_checks.host_paths import PathSurvey
from shoal.model.apps.placement import AppPlacement, NodeGroup, PathRule, PathUse
from shoal.model.apps.port_addresses import AddressSurvey
from shoal.model.apps.versions import short_name
from shoal.model.changes import Change
from shoal.model.defaults import is_global, is_periodic
from shoal.model.errors import InvalidArgument
from shoal.model.host_paths import api_sockets, concurrent_tasks, host_paths
from shoal.model.ids import NodeID
from shoal.model.volumes.data_mounts import is_data_path

_KEPT_PINS = 200
"""Maximum number of node pins remembered for paths the app no longer mounts."""


def has_placement(view: View, target: Target) -> bool:
    """Whether Shoal's automatic node placement applies to this deploy.

    A `docker stack deploy` stack keeps Swarm's behavior through edits and rollbacks.
    """
    record = view.keyed(AppPlacement, target.app.name)
    is_project = target.deploy is not None
    return is_project or (record is not None and not record.is_removed)


def paths_to_survey(view: View, target: Target, plan: DeployPlan) -> set[str]:
    members = members_of(view, target, plan.services)
    return {path for member in members for path in host_paths(member.spec)}


def with_placement(
    view: Tables,
    target: Target,
    plan: DeployPlan,
    survey: PathSurvey,
    me: NodeID,
    now: datetime,
    *,
    addresses: AddressSurvey,
) -> DeployPlan:
    """Add the app's node placement to a plan; unsurveyed paths keep their rules.

    Raises:
        InvalidArgument: a changed service could not start with its host paths or ports.
    """
    app, room = target.app.name, Room(view, plan.services)
    members, groups = with_groups(view, target, members_of(view, target, plan.services))
    ports = PortNeeds(view, target, members, survey, addresses)
    plan, members = ports.added_to(plan), ports.members
    needs = path_needs(view, members, survey)
    grouping = Grouping(view, members, needs, room)
    nodes = NodeChoice(view, app, me, room).choose(dict.fromkeys(grouping.by_service.values()))
    refusals, notices, paths = list[str](), list[str](), list[PathLine]()
    rules = defaultdict[str, dict[str, PathRule]](dict)

    def report(member: Member, text: str, lines: list[str]) -> None:
        lines.append(f"service {short_name(member.spec)}: {text}")

    for member, problem in _conflicts(view, members, needs, grouping):
        report(member, problem, refusals if _can_refuse(target, member) else notices)
    for need in needs:
        member, group = need.member, grouping.by_service.get(need.member.name)
        possible = group.possible if group is not None else member.allowed
        outcome = PathOutcome(view, need, nodes.get(group) if group else None, possible)
        if problem := outcome.refusal:
            report(member, problem, refusals if _can_refuse(target, member) else notices)
            continue
        rule = rules[member.name][need.path] = with_renewal(view, need, outcome.rule, now)
        is_new = need.path not in _paths_before(member) or _is_moved(member, rule)
        differs = rule.nodes or rule.lacking or need.creatable or need.expected
        is_new &= bool(differs or is_data_path(need.path))
        text, plural = map(outcome.line, SUBJECTS)
        paths.append(PathLine(short_name(member.spec), need.path, text, plural, is_new))
    if refusals:
        raise InvalidArgument.listing(refusals)
    news, details = merged_lines((*paths, *_socket_lines(members)))
    notices += news
    changes = _changes(view, app, _all_rules(view, app, members, rules), _groups(nodes), now)
    is_news = any(step.action in (Action.CREATE, Action.RECREATE) for step in plan.services)
    calls = host_call_report(view, members, grouping, nodes, room)
    (notices if changes or is_news else details).extend(
        (*group_notices(view, members, grouping, nodes), *calls.notices)
    )
    warnings = (*crowding_warnings(needs), *share_warnings(view, needs), *calls.warnings)
    splits = () if _is_return(target) else splitting_risks(needs)
    plan = _with_members(
        plan, [MemberReport(view, g, members, grouping, nodes) for g in groups]
    )
    return replace(
        plan,
        placement_changes=(*plan.placement_changes, *changes),
        version_changes=(*plan.version_changes, *changes),
        notices=(*plan.notices, *notices),
        details=(*plan.details, *details),
        warnings=(*plan.warnings, *warnings),
        risks=(*plan.risks, *splits, *path_risks(view, needs, rules)),
    )


def _is_return(target: Target) -> bool:
    """Whether the plan only brings back a state that the app has had."""
    return bool(target.restores) or isinstance(target.intent, Restore)


def _socket_lines(members: Sequence[Member]) -> Iterator[PathLine]:
    for member in members:
        known = api_sockets(member.before.spec) if member.before is not None else ()
        for path in dict.fromkeys(api_sockets(member.spec)):
            text = f"{path} becomes Shoal's API socket"
            yield PathLine(short_name(member.spec), path, text, text, path not in known)


def _with_members(plan: DeployPlan, reports: Sequence[MemberReport]) -> DeployPlan:
    return replace(
        plan,
        notices=(*plan.notices, *(report.notice() for report in reports if report.is_changed)),
        details=(
            *plan.details,
            *(report.notice() for report in reports if not report.is_changed),
        ),
        warnings=(*plan.warnings, *filter(None, (report.warning() for report in reports))),
    )


def _can_refuse(target: Target, member: Member) -> bool:
    """Whether the plan starts tasks of the service; otherwise its paths may come later."""
    spec = member.spec
    has_tasks = is_global(spec) or (concurrent_tasks(spec) > 0 and not is_periodic(spec))
    return member.is_changed and has_tasks and not target.restores


def _paths_before(member: Member) -> Mapping[str, object]:
    return host_paths(member.before.spec) if member.before is not None else {}


def _is_moved(member: Member, rule: PathRule) -> bool:
    stored = member.rules.get(rule.path)
    return stored is None or (stored.use, stored.nodes) != (rule.use, rule.nodes)


def _conflicts(
    view: View, members: Sequence[Member], needs: Sequence[PathNeed], grouping: Grouping
) -> Iterator[tuple[Member, str]]:
    """Yield the services whose paths and volumes are on different nodes."""
    places = defaultdict[str, dict[str, frozenset[NodeID]]](dict)
    for need in needs:
        places[need.member.name][need.path] = need.required & need.member.allowed
    for member in (member for member in members if member.name in places):
        volumes = grouping.volume_nodes(member) if member.name in grouping.by_service else {}
        found = places[member.name] | {f"volume {name}": at for name, at in volumes.items()}
        if all(found.values()) and not frozenset.intersection(*found.values()):
            where = "; ".join(f"{what} on {node_names(view, at)}" for what, at in found.items())
            move = ", or move a volume with `shoal volume move` as an admin" if volumes else ""
            yield (
                member,
                (
                    f"no node has all of its mounts ({where}): move a host path to another"
                    f" node yourself (rsync -a, then rename the original){move}"
                ),
            )


def _all_rules(
    view: View, app: str, members: Sequence[Member], new: Mapping[str, Mapping[str, PathRule]]
) -> dict[str, tuple[PathRule, ...]]:
    """Merge the `new` path rules with stored ones that may still be needed."""
    record = view.keyed(AppPlacement, app)
    in_use = {m.name: {*host_paths(m.spec), *_paths_before(m)} for m in members}
    merged = {service: dict(rules) for service, rules in new.items()}
    pinned = {
        r.path for rules in new.values() for r in rules.values() if r.use is PathUse.PINNED
    }
    old_pins = 0
    for service, rules in record.paths.items() if record is not None else ():
        for rule in rules:
            if rule.path not in in_use.get(service, ()):
                is_spare = rule.use is not PathUse.PINNED or rule.path in pinned
                if is_spare or (old_pins := old_pins + 1) > _KEPT_PINS:
                    continue
            merged.setdefault(service, {}).setdefault(rule.path, rule)
    return {
        service: tuple(rule for _, rule in sorted(rules.items()))
        for service, rules in sorted(merged.items())
    }


def _groups(nodes: Mapping[Candidate, NodeID]) -> tuple[NodeGroup, ...]:
    groups = (
        NodeGroup(
            services=tuple(sorted(member.name for member in group.members)),
            node_id=node,
            linked=tuple(sorted(group.linked)),
            is_settled=group.is_settled,
            is_preference=group.reasons <= {Reason.NAMESPACE},
            left=group.left if group.left != node else None,
        )
        for group, node in nodes.items()
    )
    return tuple(sorted(groups, key=lambda group: group.services))


def _changes(
    view: View,
    app: str,
    paths: Mapping[str, tuple[PathRule, ...]],
    groups: tuple[NodeGroup, ...],
    now: datetime,
) -> tuple[Change, ...]:
    stored = view.keyed(AppPlacement, app)
    empty = AppPlacement(id=AppPlacement.id_for(app), app=app, created_at=now, planned_at=now)
    record = replace(stored or empty, paths=paths, groups=groups, is_removed=False)
    if record == stored:
        return ()
    return (put(view, replace(record, planned_at=now, updated_at=now)),)
