"""Decides the roles of each group of replicated volumes: failover, swaps and new copies. Pure.

Each run takes at most one step for a group, in this order: replace a lost primary, answer the
primaries' requests, drop copies before a shutdown, replace the second copies, swap the roles.
"""

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from functools import cache, partial

from msgspec.structs import replace

from manager.orchestration.replication import nodes, rules
from manager.orchestration.replication.arrivals import Arrivals
from manager.orchestration.replication.changes import (
    change,
    creation,
    discarding_all,
    has_two_live_copies,
    holders,
)
from manager.orchestration.replication.groups import VolumeGroup, all_groups
from manager.orchestration.replication.primary_requests import grant
from manager.orchestration.scheduler.replicated_volumes import hostname_of
from manager.orchestration.scheduler.volume_holds import users_of
from manager.orchestration.scheduler.volume_nodes import replication_of
from manager.orchestration.slots.transitions import stop
from manager.orchestration.tasks.clock_skew import is_in_future
from manager.orchestration.tasks.stop_order import dependents_of, end_of_wait, is_being_emptied
from manager.state.view import (
    View,
    goes_on_alone,
    incarnation_of,
    is_confirmed,
    is_shutting_down,
)
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.changes import Change, Decision, Failure, Group, Update
from shoal.model.ids import IdSource, NodeID
from shoal.model.objects import Task
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from shoal.model.replication.reports import Ask, CopyState
from shoal.model.replication.requests import Action, VolumeRequest
from shoal.model.states import Availability

REPLACE_AFTER = timedelta(minutes=10)
"""How long a copy's node may be away before another node gets the copy."""
RETRY_CREATION_AFTER = timedelta(seconds=30)
"""The same for a new volume, whose tasks wait. It also paces a creation that keeps failing."""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Take the next step for each group of replicated volumes."""
    del key
    groups: list[Group] = []
    failures: list[Failure] = []
    deadlines: list[datetime] = []
    has_placed = False
    volume_groups = all_groups(view)
    arrivals = Arrivals(view, volume_groups)
    leaving = cache(partial(_leaving_users, view, volume_groups, now, ids))
    for group in volume_groups:
        roles = _Roles(view, group, now, ids)
        try:
            steps = roles.urgent_steps()
            if not steps and not has_placed:  # the next run sees the space that this one takes
                steps = roles.new_nodes()
                has_placed = bool(steps)
            groups += steps or roles.swap(arrivals, leaving) or roles.bookkeeping()
        except Exception as error:  # noqa: BLE001 - one volume's error must not stop the others
            failures.append(Failure(group.volumes[0].id, error))
        deadlines += roles.deadlines
    return Decision(
        groups=tuple(groups), wake_at=min(deadlines, default=None), failures=tuple(failures)
    )


def _leaving_users(
    view: View, groups: Iterable[VolumeGroup], now: datetime, ids: IdSource
) -> list[Task]:
    """Return the tasks that the swaps of a drain or shutdown are about to stop."""
    return [task for group in groups for task in _Roles(view, group, now, ids).leaving_users()]


def may_change(view: View, volume: ReplicatedVolume) -> bool:
    """Rule 8: no drop, promotion or other change of a record that may be old."""
    return is_confirmed(view, volume)


class _Roles:
    """The decisions on one group."""

    def __init__(self, view: View, group: VolumeGroup, now: datetime, ids: IdSource) -> None:
        self._view = view
        self._volumes = [volume for volume in group.volumes if may_change(view, volume)]
        self._is_confirmed = len(self._volumes) == len(group.volumes)
        self._records = [volume.record for volume in self._volumes]
        self._sizes = {record.name: record.size for record in self._records}
        self._group = group
        self._specs = group.specs
        self._now = now
        self._ids = ids
        self.deadlines: list[datetime] = []

    def urgent_steps(self) -> list[Group]:
        """Return the steps for which writes wait."""
        granted = (grant(self._view, volume, self._now) for volume in self._volumes)
        answers = (group for group in granted if group is not None)
        return self._failover() or list(answers) or self._drops_before_shutdown()

    def _drops_before_shutdown(self) -> list[Group]:
        """Drop the copies of a node without which writes would wait for a quorum."""
        dropped = [
            (volume, rules.dropped(record, record.secondary))
            for volume, record in zip(self._volumes, self._records, strict=True)
            if record.is_redundant and goes_on_alone(self._view, record)
            if self._has_working_primary(record)
        ]
        return self._changing(dropped, "go on with one copy while the quorum is away")

    def _failover(self) -> list[Group]:
        """Promote the other copies of volumes that have lost their primary: all or none."""
        view = self._view
        lost = [
            volume
            for volume in self._volumes
            if volume.record.phase is not Phase.CREATING
            if rules.has_lost_primary(view, volume.record) or self._gives_way(volume.record)
        ]
        node = lost[0].record.secondary if lost and self._is_confirmed else None
        if node is None or not all(rules.may_promote(view, v.record, node) for v in lost):
            return []
        primary = view.node(lost[0].record.primary)
        since = primary.down_since if primary is not None and not primary.left else None
        # Where the services cannot run, a promotion only serves to make a new second copy.
        if (
            not self._can_run(node)
            and since is not None
            and not self._has_waited(since, REPLACE_AFTER)
        ):
            return []
        promoted = ((volume, rules.promoted(volume.record, node)) for volume in lost)
        return self._changing(promoted, f"fail over to {hostname_of(view, lost[0], node)}")

    def _gives_way(self, record: VolumeRecord) -> bool:
        """Whether a primary that may have returned to a recent snapshot is better replaced."""
        view, node = self._view, record.secondary
        return (
            node is not None
            and rules.prefers_other(view, record)
            and self._can_run(node)
            and self._is_active(node)
            and not is_shutting_down(view, node)
            and all(rules.may_promote(view, other, node) for other in self._records)
        )

    def new_nodes(self) -> list[Group]:
        """Return the steps that give copies to other nodes."""
        if not self._is_confirmed:
            return []
        if steps := self._restart_creation():
            return steps
        if not all(map(self._has_working_primary, self._records)):
            return []
        primary = self._wanted_primary()
        secondary = self._wanted_secondary(primary)
        changed = []
        for volume in self._volumes:
            record = volume.record
            node = secondary if record.primary == primary else primary
            if node != record.secondary and (node is None or self._can_take(node, record)):
                changed.append((volume, rules.with_secondary(record, node)))
        return self._changing(changed, "replace the second copy")

    def _restart_creation(self) -> list[Group]:
        """Create a volume anew if its primary fails before any task has used it.

        It gets a new uid, so that the abandoned attempt can never outrank it after a restore.
        """
        view = self._view
        for volume in self._volumes:
            record = volume.record
            if record.phase is not Phase.CREATING or not self._is_unable(
                record.primary, record
            ):
                continue
            if not self._has_waited(volume.created_at, RETRY_CREATION_AFTER):
                continue
            others = [r.primary for r in self._records if r.phase is not Phase.CREATING]
            able = nodes.best_for_copies(view, self._sizes, self._specs, (record.primary,))
            usable = [n.id for n in able if self._can_run(n.id) and n.id in (others or [n.id])]
            if usable:
                node = usable[0]
                new = replace(record, uid=self._ids.new(), epoch=1, primary=node)
                stored = creation(
                    view, rules.with_secondary(new, None), self._now, incarnation_of(view)
                )
                changes = (stored, *discarding_all(view, volume, self._now))
                return [Group(changes, f"create volume {record.name} on another node")]
        return []

    def _wanted_primary(self) -> NodeID:
        """Return the node that a user asks for, or else the best one that has copies."""
        for record in self._records:
            wish = self._view.keyed(VolumeRequest, record.name)
            is_open = wish is not None and wish.action is Action.MOVE and not wish.error
            if wish is not None and is_open and wish.uid == record.uid and wish.node:
                return wish.node

        def rank(node: NodeID) -> tuple[bool, int, int, str]:
            elsewhere = sum(record.primary != node for record in self._records)
            is_unused = elsewhere == len(self._records)
            is_fit = self._can_run(node) and (not is_unused or self._is_active(node))
            is_fit &= not is_shutting_down(self._view, node)
            return not is_fit, self._stale_on(node), elsewhere, node

        return min((node for record in self._records for node in record.copies), key=rank)

    def _wanted_secondary(self, primary: NodeID) -> NodeID | None:
        """Return the node that has the second copies, unless it is time for another."""
        view = self._view
        present = {node for record in self._records for node in record.copies} - {primary}
        kept = min(
            (node for node in present if not nodes.is_gone(view, node)),
            key=lambda node: (self._is_away(node), self._stale_on(node), node),
            default=None,
        )
        if kept is not None and not self._is_away(kept):
            return kept
        is_due = kept is None or any(map(self._is_overdue, self._volumes))
        is_stuck = not self._can_run(primary)  # the services wait for a node that they can use
        if not is_due and not is_stuck:
            return kept
        but = (primary,) if kept is None else (primary, kept)
        able = [node.id for node in nodes.best_for_copies(view, self._sizes, self._specs, but)]
        helpful = [node for node in able if is_stuck and self._can_run(node)]
        return next(iter(helpful or (able if is_due else ())), kept)

    def swap(self, arrivals: Arrivals, leaving: Callable[[], Sequence[Task]]) -> list[Group]:
        """Begin, finish or cancel a planned swap of roles."""
        if not self._is_confirmed:
            return []
        view, node = self._view, self._wanted_primary()
        moving = [volume for volume in self._volumes if volume.record.primary != node]
        is_ready = all(self._can_hand_over(volume.record, node) for volume in moving)
        if is_ready and moving and all(self._is_moved_by_update(v.record) for v in moving):
            is_ready = arrivals.take(self._group, node)
        has_begun = any(record.successor for record in self._records)
        users = [] if has_begun else self.leaving_users()
        if users and (stops := self._stops_before_swap(users, leaving())) is not None:
            return stops
        changed = [
            (volume, replace(volume.record, successor=successor))
            for volume in self._volumes
            if (successor := node if is_ready and volume in moving else None)
            != volume.record.successor
        ]
        if changed or not moving or not is_ready:
            return self._changing(changed, "begin a swap" if is_ready else "cancel a swap")
        requests = (rules.request_of(view, volume.record) for volume in moving)
        if not all(request and request.ask is Ask.HAND_OVER for request in requests):
            return []
        swapped = ((volume, rules.handed_over(volume.record, node)) for volume in moving)
        return self._changing(swapped, f"hand over to {hostname_of(view, moving[0], node)}")

    def leaving_users(self) -> list[Task]:
        """Return the tasks of the volumes that can leave a drained or shutting-down primary."""
        view = self._view
        emptied = [
            record
            for record in self._records
            if (primary := view.node(record.primary)) and is_being_emptied(view, primary)
        ]
        if not emptied or not self._is_confirmed:
            return []
        node = self._wanted_primary()
        moving = [record for record in emptied if record.primary != node]
        if not all(self._can_hand_over(record, node) for record in moving):
            return []
        users = (task for r in moving for task in users_of(view, (r.name,), r.primary))
        return list({task.id: task for task in users if task.wanted}.values())

    def _stops_before_swap(
        self, users: Sequence[Task], leaving: Sequence[Task]
    ) -> list[Group] | None:
        """Put off a swap while one of its tasks waits for a dependent; None if none waits.

        A dependent that uses the same volumes would wait for the swap, so it is stopped here.
        """
        view, now, leaving_ids = self._view, self._now, {task.id for task in leaving}
        ends = {t.id: end for t in users if (end := end_of_wait(view, t, now, leaving_ids))}
        if not ends:
            return None
        self.deadlines += ends.values()
        awaited = {dependent.id for task in leaving for dependent in dependents_of(view, task)}
        first = (task for task in users if task.id in awaited and task.id not in ends)
        why = "its volume moves, and it stops before the services that it depends on"
        return [Group((change,), why) for change in stop(first, why, now)]

    def _is_moved_by_update(self, record: VolumeRecord) -> bool:
        """Whether only a new spec asks for a swap, which would stop running tasks."""
        view, primary = self._view, record.primary
        return (
            record.successor is None
            and view.keyed(VolumeRequest, record.name) is None
            and self._is_active(primary)
            and not (self._can_run(primary) or is_shutting_down(view, primary))
            and any(task.wanted for task in users_of(view, (record.name,), primary))
        )

    def _can_hand_over(self, record: VolumeRecord, node: NodeID) -> bool:
        holds = self._view.all_keyed(VolumeHold)
        return (
            record.phase is Phase.REPLICATED
            and not rules.has_lost_primary(self._view, record)
            and rules.may_promote(self._view, record, node)
            and not any(record.name in hold.volumes for hold in holds)
        )

    def bookkeeping(self) -> list[Group]:
        """Note since when a copy is away, and which nodes have a replaced one."""
        groups = []
        for volume in self._volumes:
            record, since = volume.record, volume.away_since
            former = [n for n in holders(self._view, volume) if n not in record.copies]
            is_spare = bool(former) and has_two_live_copies(self._view, record)
            if is_spare or set(former) != set(volume.former):
                groups += self._changing([(volume, record)], "track replaced copies")
                continue
            if record.secondary is None or not self._is_away(record.secondary):
                since = None
            elif since is None or is_in_future(since, self._now):
                since = self._now
            if since != volume.away_since:
                noted = Update(replace(volume, away_since=since))
                groups.append(Group((noted,), f"watch the second copy of volume {volume.name}"))
        return groups

    def _changing(
        self, changed: Iterable[tuple[ReplicatedVolume, VolumeRecord]], reason: str
    ) -> list[Group]:
        changes: list[Change] = []
        names: list[str] = []
        for volume, record in changed:
            changes += change(self._view, volume, record, self._now)
            names.append(volume.name)
        return [Group(tuple(changes), f"volume {', '.join(names)}: {reason}")] if names else []

    def _is_overdue(self, volume: ReplicatedVolume) -> bool:
        delay = RETRY_CREATION_AFTER if volume.record.phase is Phase.CREATING else REPLACE_AFTER
        return volume.away_since is not None and self._has_waited(volume.away_since, delay)

    def _has_waited(self, since: datetime, delay: timedelta) -> bool:
        due = since + delay + self._view.stalled_since(since)
        if self._now < due:
            self.deadlines.append(due)
        return self._now >= due

    def _has_working_primary(self, record: VolumeRecord) -> bool:
        """Whether the primary can fill a new copy; if not, the present one may be needed."""
        view = self._view
        return nodes.is_up(view, record.primary) and not rules.has_lost_primary(view, record)

    def _can_take(self, node: NodeID, record: VolumeRecord) -> bool:
        known, sizes = self._view.node(node), {record.name: record.size}
        return known is not None and not nodes.why_not_for_copies(self._view, known, sizes, ())

    def _can_run(self, node: NodeID) -> bool:
        known = self._view.node(node)
        return known is not None and not nodes.why_not_primary(self._view, known, self._specs)

    def _is_active(self, node: NodeID) -> bool:
        known = self._view.node(node)
        is_active = known is not None and known.spec.availability == Availability.ACTIVE
        return is_active and not nodes.is_down(self._view, node)

    def _stale_on(self, node: NodeID) -> int:
        return sum(node not in record.current for record in self._records)

    def _is_away(self, node: NodeID) -> bool:
        """Whether a node's second copies are of no use for a failover, now or soon."""
        known = self._view.node(node)
        stale = [r for r in self._records if node not in r.current]
        return (
            known is None
            or nodes.is_down(self._view, node)
            or replication_of(self._view, node) is None
            or bool(nodes.why_excluded(self._view, known, self._specs))
            or any(self._is_unable(node, record) for record in stale)
        )

    def _is_unable(self, node: NodeID, record: VolumeRecord) -> bool:
        """Whether a node is down, or says that it cannot make its copy."""
        report = replication_of(self._view, node)
        if nodes.is_down(self._view, node) or report is None or report.obstacle:
            return True
        copy = report.copy_of(record.uid)
        return copy is not None and copy.state is CopyState.FAILED
