"""Lets the members of a cluster replace their tasks one at a time. Pure."""

from collections.abc import Mapping, Sequence
from datetime import timedelta

from msgspec.structs import replace

from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.service_decider import ServiceDecider, Situation
from manager.apps.services.member_readiness import Presence, Presences, joining_time
from manager.orchestration.tasks.slots import has_same_tasks
from manager.state.app_policies.unhealthy_tasks import record_of
from manager.state.member_groups import groups_of_specs, specs_after
from manager.state.serving import is_on_down_node, is_unhealthy
from manager.state.view import View
from manager.state.writer_handover import has_started
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import image_of
from shoal.model.formats.wording import first_names
from shoal.model.ids import TaskID
from shoal.model.objects import Task
from shoal.model.rollouts import Phase, Trouble, TurnTimers
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState

PATIENCE = timedelta(seconds=60)
"""How long a member waits for one that is down, once nothing else is going on."""
_NAMED = 5


class MemberTurns:
    """The turns within one member group, during one step.

    Members that the rollout creates take no part: they may need the others' new settings.
    `is_busy`: some service of the rollout is under way.

    Attributes:
        down: the members that have nothing to lose, and so go first.
        running: the other members.
        is_waiting: a member waits for another one that the rollout does not watch.
    """

    def __init__(
        self,
        at: Situation,
        members: Sequence[ServiceSpec],
        services: Mapping[str, ServiceDecider],
        *,
        is_busy: bool,
    ) -> None:
        self._at, self._view, self._is_busy = at, at.view, is_busy
        self._app = app_of(members[0].labels)
        self._keys = {spec.name: short_name(spec) for spec in members}
        self._steps = {name: services[name] for name in self._keys if name in services}
        self._names = [
            name for name in self._keys if name not in services or services[name].step.before
        ]
        self._majority = len(self._names) // 2 + 1
        self.timers = at.states.timers.groups.get(members[0].name, TurnTimers())
        self._states = self._presences()
        absent = [name for name, state in self._states.items() if state is Presence.DOWN]
        # Another member's turn may have cost them their quorum, so they still take turns.
        self._ailing = [name for name in absent if self._has_turned_unhealthy(name)]
        self.down = [name for name in absent if name not in self._ailing]
        self.running = self._states.keys() - self.down
        replaced = [name for name in self._under_way() if self._is_changed(name)]
        # The one member whose turn it is does not make its group a broken one.
        counted = self.running.union(replaced if len(replaced) == 1 else ())
        is_broken = len(self._names) > 2 and len(counted) < self._majority
        self.timers = replace(
            self.timers,
            goes_together=is_broken or (self.timers.goes_together and bool(replaced)),
            blocked_since=None if is_busy else self.timers.blocked_since,
        )
        self.is_waiting = False

    def _presences(self) -> dict[str, Presence]:
        view, alarm = self._view, self._at.alarm
        presences, ahead = Presences(view, self.timers.running_since), {}
        states = dict.fromkeys(self._names, Presence.DOWN)
        for service in filter(None, map(view.service_named, self._names)):
            states[service.spec.name] = presences.of(service, alarm.now)
            for task in view.tasks_of_service(service.id):
                if (since := presences.since.get(task.id)) is not None:
                    alarm.reached(since + joining_time(service.spec))
                    if since < task.reported_at:
                        ahead[task.id] = since
        self.timers = replace(self.timers, running_since=ahead)
        return states

    def is_beside_busy_member(self, service: ServiceDecider) -> bool:
        name = service.step.spec.name
        return name in self._steps and any(other != name for other in self._under_way())

    def _under_way(self) -> list[str]:
        steps = self._steps
        return [n for n in self._names if n in steps and steps[n].is_under_way]

    def _has_turned_unhealthy(self, name: str) -> bool:
        """Whether a member was healthy during the rollout, also under an earlier leader."""
        view = self._view
        if (service := view.service_named(name)) is None:
            return False
        records = (
            record_of(view, task)
            for task in view.tasks_of_service(service.id)
            if task.wanted and task.status.state is TaskState.RUNNING and is_unhealthy(task)
        )
        return any(r is None or r.created_at > self._at.rollout.began_at for r in records)

    def _is_changed(self, name: str) -> bool:
        return name in self._steps and self._steps[name].step.action is not Action.KEEP

    def has_turn(self, service: ServiceDecider) -> bool:
        """Whether a service may be written now. If not, it shows why, or is given up."""
        step = service.step
        stops = step.action is Action.RECREATE or step.replaces_tasks
        if not stops or step.spec.name in self.down or step.spec.name not in self._steps:
            return True
        for name, other in self._steps.items():
            if other.failure is not None and self._is_changed(name):
                self._skip(service, other)
                return False
        if self.timers.goes_together:
            return True
        others = [name for name in self._names if name != step.spec.name]
        if busy := [name for name in self._under_way() if name in others]:
            self._wait(service, busy, "be ready")
        elif needed := self._needed(step.spec.name):
            self._wait(service, needed, "come back")
            self.is_waiting = True
            self._give_up_in_time(service, needed)
        elif joining := [name for name in others if self._states[name] is Presence.JOINING]:
            self._wait(service, joining, "rejoin")
            self.is_waiting = True
        else:
            return True
        return False

    def _needed(self, stopping: str) -> list[str]:
        """Return the absent members without which this one may not stop."""
        if ailing := [name for name in self._ailing if name != stopping]:
            return ailing
        if len(self._names) - len(self.down) == self._majority:
            return self.down
        updated = (name for name in self.down if self._is_changed(name))
        return [name for name in updated if self._steps[name].phase is Phase.SUCCEEDED]

    def _wait(self, service: ServiceDecider, names: Sequence[str], what: str) -> None:
        why = "members are updated one at a time"
        service.wait_for(f"{self._listed(names)} to {what}: {why}")

    def _give_up_in_time(self, service: ServiceDecider, needed: Sequence[str]) -> None:
        if self._is_busy:
            return
        since = self.timers.blocked_since or self._at.alarm.now
        self.timers = replace(self.timers, blocked_since=since)
        limit = (self._at.rollout.timeout or PATIENCE) + joining_time(service.step.spec)
        if not self._at.alarm.expired(since, limit):
            return
        names, verb = self._listed(needed), "is" if len(needed) == 1 else "are"
        service.fail(
            Trouble(
                f"{names} {verb} down, so stopping another member puts the majority at risk."
                f" Bring {names} back and try again. To accept an outage instead, first run"
                f" `{self._stop_command()}`"
            )
        )

    def _skip(self, service: ServiceDecider, failed: ServiceDecider) -> None:
        service.skip(f"member {failed.name} has failed, and the cluster needs the others")
        if failed.failure is None or not failed.failure.task_id:
            return
        task = self._view.task(TaskID(failed.failure.task_id))
        if not failed.failure.node or (task and is_on_down_node(self._view, task)):
            self._at.notices.append(
                f"members are updated one at a time, and {failed.name} has no node. Bring it"
                " back and try again. To accept an outage instead, first run"
                f" `{self._stop_command()}`"
            )
        elif task and has_started(task) and _has_new_image(task, failed.step):
            self._at.notices.append(
                "members are updated one at a time. If the new version cannot run beside the"
                f" old one, run `{self._stop_command()}` and try again: the cluster is down"
                " meanwhile"
            )

    def _stop_command(self) -> str:
        names = (f"{self._app}/{self._keys[name]}" for name in self._names)
        return f"shoal app stop {' '.join(names)}"

    def _listed(self, names: Sequence[str]) -> str:
        return first_names([self._keys[name] for name in names], _NAMED)


def _has_new_image(task: Task, step: ServiceStep) -> bool:
    """Whether a task runs a step's new version of the program, not just new settings."""
    if step.before is None or not has_same_tasks(task.service_spec, step.spec):
        return False
    return image_of(step.before.spec) != image_of(step.spec)


def member_groups(view: View, steps: Mapping[str, ServiceStep]) -> list[list[ServiceSpec]]:
    """Return the members of each group that the app has after these steps."""
    changed = [s for s in steps.values() if s.before and s.action is not Action.KEEP]
    if not changed:
        return []
    removed = {name for name, step in steps.items() if step.action is Action.REMOVE}
    written = (step.spec for step in steps.values())
    specs = specs_after(view, app_of(changed[0].spec.labels), written, removed)
    groups = groups_of_specs(view, specs.values())
    return [[specs[name] for name in group.services] for group in groups]
