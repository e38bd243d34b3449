"""Two managers' notifiers on a simulated store, in virtual time."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

from manager.cluster_objects.operations import ClusterOperations
from manager.daemon.wiring import Blueprint, ManagerParts
from manager.monitoring.alerts.configuration import Configuration
from manager.monitoring.alerts.local_copy import LocalCopy
from manager.monitoring.alerts.messages import Message
from manager.monitoring.alerts.notifier import (
    LeaderAlerts,
    LeaderlessAlerts,
    StartupAlerts,
)
from manager.monitoring.alerts.outbox import Deliver
from manager.monitoring.alerts.records import KEPT_RESOLVED
from manager.monitoring.alerts.rules import Tracker, unknown_causes
from manager.monitoring.alerts.status import alerts_status
from manager.orchestration.controller_runner import Context, Reconcile
from manager.store import keys
from manager.store.election import Candidate
from manager.store.kv import DeleteRange
from manager.store.memory import Memory
from shoal.model.access.audit import Selection
from shoal.model.api.alerts import AlertsStatus, ChannelSpec, SettingsSpec, SilenceSpec
from shoal.model.api.problems import NO_REPORT, Problem, ProblemKind, Severity
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.changes import Create, Delete
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.problems.alerts import AlertChannel, AlertSilence
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeState
from tests.builders import at, make_node, make_service, make_spec, tables
from tests.controllers import run_controller
from tests.simulation.virtual_time import VirtualClock
from tests.unit.manager.api.manager_api import MANAGER2, ME, Manager, running_manager
from tests.unit.manager.store.simulated_store import elect

pytestmark = pytest.mark.looptime


def problem(cause: str, kind: str, severity: str = "error", **more: Any) -> Problem:
    return Problem(
        id=cause,
        kind=ProblemKind(kind),
        severity=Severity(severity),
        title=cause,
        reason="",
        **more,
    )


CRASH = problem("service/web", "crash-loop", services=("web",), hosts=("w1",), logs=("oops",))
HOST = problem("host/w1", "host-lost", services=("web",), hosts=("w1",))
STORE = problem("store", "store-filling")


class Lab:
    def __init__(self, manager: Manager, group: asyncio.TaskGroup) -> None:
        self.manager = manager
        self.leading: list[asyncio.Task[None]] = []
        self._group = group
        self.configuration = Configuration(manager.operations, manager.clock)
        self.broken: set[str] = set()
        self.beats = 0
        self.files: list[bytes] = []
        self._problems: tuple[Problem, ...] = ()
        self._sent: list[Message] = []

    async def problems(self) -> tuple[Problem, ...]:
        return self._problems

    async def deliver(
        self, channel: AlertChannel, message: Message | None, _: datetime
    ) -> None:
        if channel.name in self.broken:
            raise Unavailable("it is broken")
        if message is None:
            self.beats += 1
        else:
            self._sent.append(message)

    async def add(self, kind: str, **more: Any) -> None:
        await self.configuration.set_channel(
            ChannelSpec(kind=kind, url="http://a.test/t", **more)
        )

    async def elect(self, node: NodeID | None) -> None:
        """Elect a leader; earlier ones keep running, as if they had not noticed."""
        made = self.manager
        await made.kv.txn((), (DeleteRange(keys.LEADER_KEY),))
        if node is not None:
            operations, epoch = self._operations_of(node), await elect(made.kv, node)
            await made.memory.wait_for(epoch)

            def build(context: Context) -> Reconcile:
                return LeaderAlerts(
                    operations, context, self.problems, self.deliver, made.clock
                ).reconcile

            run = run_controller("alerts", made.kv, made.memory, build, epoch)
            self.leading.append(self._group.create_task(run))

    async def run_leaderless(self, node: NodeID, deliver: Deliver, local: LocalCopy) -> None:
        made, operations = self.manager, self._operations_of(node)

        def build(context: Context) -> Reconcile:
            alerts = LeaderlessAlerts(operations, context, self.problems, deliver, made.clock)
            return partial(alerts.reconcile, local)

        await run_controller("leaderless alerts", made.kv, made.memory, build)

    async def run_startup(self, deliver: Deliver, local: LocalCopy) -> None:
        made = self.manager
        alerts = StartupAlerts(local, ME, lambda _: self.problems(), deliver, made.clock)
        await run_controller("startup alerts", made.kv, Memory(), lambda _: alerts.reconcile)

    def _operations_of(self, node: NodeID) -> ClusterOperations:
        made, blueprint = self.manager, Blueprint(controllers=())
        parts = ManagerParts(Candidate(node, ""), made.memory, made.sealer, made.env, blueprint)
        return parts.operations

    async def sent_during(self, seconds: float, *problems: Problem) -> list[Message]:
        self._problems, self._sent = problems, []
        await asyncio.sleep(seconds)
        return self._sent

    @property
    def status(self) -> AlertsStatus:
        return alerts_status(self.manager.memory, self.manager.clock.now())


@asynccontextmanager
async def alerting() -> AsyncIterator[Lab]:
    async with running_manager(clock=VirtualClock()) as made, asyncio.TaskGroup() as group:
        lab = Lab(made, group)
        await lab.elect(ME)
        await lab.add("webhook")
        tasks = [
            group.create_task(
                lab.run_leaderless(node, lab.deliver, LocalCopy(b"", lab.files.append))
            )
            for node in (ME, MANAGER2)
        ]
        yield lab
        for task in (*tasks, *lab.leading):
            task.cancel()


@pytest.mark.slow
async def test_alert_keeps_its_id_across_leader_changes() -> None:
    async with alerting() as lab:
        await lab.configuration.change_settings(SettingsSpec(repeat="5m"))
        assert await lab.sent_during(10, CRASH) == await lab.sent_during(10) == []
        (first,) = await lab.sent_during(60, CRASH)
        assert (first.status, first.manager, first.logs) == ("firing", "m1", ("oops",))
        assert first.link == f"https://10.0.0.1:2385/#/alerts?id={first.id}"
        await lab.elect(MANAGER2)
        assert await lab.sent_during(10) == await lab.sent_during(200, CRASH) == []
        (again,) = await lab.sent_during(100, CRASH)
        assert (again.id, again.status, again.manager) == (first.id, "firing", "m2")
        (last,) = await lab.sent_during(400)
        assert (last.id, last.status) == (first.id, "resolved")
        events = await lab.manager.operations.audit.read(keys.EVENTS, Selection())
        assert [event.action for event in events] == ["resolve", "fire"]
        (new,) = await lab.sent_during(60, CRASH)
        assert new.id != first.id


async def test_service_alert_is_not_resolved_when_its_node_is_lost() -> None:
    async with alerting() as lab:
        await lab.sent_during(60, CRASH)
        assert [message.cause for message in await lab.sent_during(60, HOST)] == [HOST.id]


async def test_service_alert_is_resolved_while_its_volume_has_one_copy() -> None:
    one_copy = problem("copies", "volume-one-copy", "warning", services=CRASH.services)
    async with alerting() as lab:
        fired = await lab.sent_during(60, CRASH, one_copy)
        assert {message.cause for message in fired} == {CRASH.id, one_copy.id}
        assert [message.cause for message in await lab.sent_during(60, one_copy)] == [CRASH.id]


async def test_escalated_warning_is_resent_and_reaches_more_channels() -> None:
    async with alerting() as lab:
        await lab.add("ntfy", severity="error")
        (first,) = await lab.sent_during(60, problem("store", "store-filling", "warning"))
        assert [message.id for message in await lab.sent_during(60, STORE)] == [first.id] * 2


@pytest.mark.parametrize(
    ("match", "heard"),
    [
        *(("all", []), (" Web", [HOST.id]), ("w1", [CRASH.id]), ("crash-loop", [HOST.id])),
        *(("Shop", [HOST.id]), ("app/shop", [HOST.id])),
    ],
)
async def test_silence_suppresses_messages_until_it_expires(
    match: str, heard: list[str]
) -> None:
    async with alerting() as lab:
        await lab.manager.create(make_service(spec=make_spec(labels={APP_LABEL: "shop"})))
        await lab.configuration.silence(SilenceSpec(match=match, duration="1m"))
        assert [message.cause for message in await lab.sent_during(50, CRASH, HOST)] == heard
        assert "silenced" in {alert.state for alert in lab.status.alerts}
        assert len(await lab.sent_during(50, CRASH, HOST)) == 2 - len(heard)
        assert not lab.manager.memory.all_keyed(AlertSilence)


async def test_broken_channel_shows_its_error_and_is_retried_alone() -> None:
    async with alerting() as lab:
        await lab.add("ntfy")
        lab.broken = {"ntfy"}
        (first,) = await lab.sent_during(100, CRASH)
        assert [channel.error for channel in lab.status.channels] == ["it is broken", ""]
        lab.broken = set()
        assert [message.id for message in await lab.sent_during(200, CRASH)] == [first.id]
        assert [channel.error for channel in lab.status.channels] == ["", ""]


async def test_each_manager_reports_lost_quorum_and_heartbeat_stops() -> None:
    async with alerting() as lab:
        await lab.add("heartbeat")
        await lab.add("ntfy")
        lab.broken = {"ntfy"}
        await lab.sent_during(100)
        lab.manager.etcd.quorum = False
        sent = await lab.sent_during(200, problem("quorum", "quorum-lost"), HOST)
        assert sorted((message.manager, message.cause) for message in sent) == [
            ("m1", "quorum"),
            ("m2", "quorum"),
        ]
        assert lab.beats == 2
        lab.manager.etcd.quorum = True
        sent = [*sent, *await lab.sent_during(50)]
        (stored,) = lab.status.alerts
        assert ([message.id for message in sent], stored.state, lab.beats) == (
            [stored.id] * 4,
            "resolved",
            3,
        )


async def test_manager_started_without_quorum_alerts_once_then_resolves() -> None:
    lost = problem("quorum", "quorum-lost")
    async with alerting() as lab:
        made = lab.manager
        await lab.configuration.change_settings(SettingsSpec(delay="45s"))
        await lab.sent_during(10)
        disk, sent = lab.files[-1:], list[Message]()

        async def deliver(_channel: AlertChannel, message: Message | None, _: datetime) -> None:
            sent.extend(filter(None, [message]))

        made.etcd.quorum = False
        of_others, _ = await lab.sent_during(100, lost)
        for _start in range(4):
            kept = LocalCopy(disk[-1], disk.append)
            with suppress(TimeoutError):
                async with asyncio.timeout(20):
                    await lab.run_startup(deliver, kept)
        assert [(message.id, message.link, message.manager) for message in sent] == [
            (of_others.id, f"https://10.0.0.1:2385/#/alerts?id={of_others.id}", "m1")
        ]
        assert b"a.test/t" not in disk[-1]
        made.etcd.quorum = True
        await lab.sent_during(1)
        kept = LocalCopy(disk[-1], disk.append)
        with suppress(TimeoutError):
            async with asyncio.timeout(100):
                await lab.run_leaderless(ME, deliver, kept)
        assert [(message.id, message.status) for message in sent[1:]] == [
            (of_others.id, "resolved")
        ]
        assert not kept.known.told


async def test_full_store_alert_is_sent_once_although_it_cannot_be_stored() -> None:
    async with alerting() as lab:
        lab.manager.etcd.files.full = {1}
        (sent,) = await lab.sent_during(100, STORE)
        lab.manager.etcd.files.full = set()
        assert await lab.sent_during(10, STORE) == []
        assert [alert.id for alert in lab.status.alerts] == [sent.id]


async def test_each_manager_reports_full_store_without_a_leader() -> None:
    async with alerting() as lab:
        await lab.elect(None)
        assert [message.cause for message in await lab.sent_during(60, STORE, CRASH)] == [
            "store"
        ] * 2
        await lab.elect(ME)
        assert [message.status for message in await lab.sent_during(60, STORE)] == ["firing"]


async def test_only_the_last_resolved_alerts_are_kept() -> None:
    async with alerting() as lab:
        await lab.sent_during(
            30, *(problem(f"s/{n}", "no-room") for n in range(KEPT_RESOLVED + 5))
        )
        await lab.sent_during(30, CRASH)
        assert len(lab.status.alerts) == KEPT_RESOLVED + 1
        await lab.configuration.remove_channel("webhook")
        assert {alert.state for alert in lab.status.alerts} == {"resolved"}


async def test_alerts_are_sent_before_the_take_over_but_no_heartbeats() -> None:
    async with alerting() as lab:
        now, identity = lab.manager.clock.now(), PendingTakeOver.id_for(PENDING)
        pending = PendingTakeOver(id=identity, created_at=now, backup_taken_at=now)
        await lab.manager.write(Create(pending))
        await lab.add("heartbeat")
        sent = [*await lab.sent_during(100, STORE), *await lab.sent_during(100)]
        assert ([message.cause for message in sent], lab.beats) == (["store", "store"], 0)
        await lab.manager.write(Delete(lab.manager.memory.find(identity)))
        await lab.sent_during(10)
        assert lab.beats == 1


async def sent_by_changing_leaders(lab: Lab, terms: int, *problems: Problem) -> list[Message]:
    """Return what is sent while each leader lasts for 2 seconds."""
    sent: list[Message] = []
    for term in range(terms):
        await lab.elect((MANAGER2, ME)[term % 2])
        sent += await lab.sent_during(2, *problems)
    return sent


async def test_alert_fires_and_resolves_while_each_leader_lasts_seconds() -> None:
    async with alerting() as lab:
        assert await sent_by_changing_leaders(lab, 7, CRASH) == []
        (fired,) = await sent_by_changing_leaders(lab, 3, CRASH)
        assert await sent_by_changing_leaders(lab, 7) == []
        (resolved,) = await sent_by_changing_leaders(lab, 3)
        assert (fired.status, resolved.status, resolved.id) == ("firing", "resolved", fired.id)


async def test_timer_from_before_a_long_outage_starts_again() -> None:
    async with alerting() as lab:
        await lab.sent_during(5, CRASH)
        lab.leading[0].cancel()
        await lab.sent_during(400, CRASH)
        await lab.elect(MANAGER2)
        assert await lab.sent_during(10, CRASH) == []
        assert len(await lab.sent_during(10, CRASH)) == 1


async def test_long_delay_survives_a_change_of_leader() -> None:
    async with alerting() as lab:
        await lab.configuration.change_settings(SettingsSpec(delay="7m"))
        assert await lab.sent_during(400, CRASH) == []
        await lab.elect(MANAGER2)
        assert len(await lab.sent_during(30, CRASH)) == 1


@pytest.mark.parametrize("kind", ["disk-filling", "quorum-at-risk", "quorum-lost"])
async def test_problem_of_a_host_is_alerted_unless_its_node_is_silenced(kind: str) -> None:
    of_m1, of_m2 = (
        problem(f"on-host/{node}/store/x", kind, hosts=(name,))
        for node, name in ((ME, "m1"), (MANAGER2, "m2"))
    )
    async with alerting() as lab:
        await lab.configuration.silence(SilenceSpec(match="m2", duration="1h"))
        sent = await lab.sent_during(20, of_m1, of_m2, CRASH)
        assert {message.cause for message in sent} == {of_m1.id, CRASH.id}
        await lab.elect(MANAGER2)
        assert await lab.sent_during(20, of_m1, of_m2, CRASH) == []


@pytest.mark.parametrize("cause", ["on-host/{}/file/x", "disk/{}", "unreachable/{}"])
async def test_alert_is_not_resolved_while_its_node_does_not_report(cause: str) -> None:
    async with alerting() as lab:
        no_report = problem(NO_REPORT, "node-unreachable", "warning", hosts=("m2",))
        (fired,) = await lab.sent_during(20, problem(cause.format(MANAGER2), "disk-filling"))
        assert await lab.sent_during(40, no_report) == []
        assert [(one.id, one.status) for one in await lab.sent_during(20)] == [
            (fired.id, "resolved")
        ]


@pytest.mark.parametrize("lost_seconds", [4, 12])
def test_silent_node_that_keeps_reconnecting_has_one_alert(lost_seconds: int) -> None:
    tracker, delay = Tracker((), lambda problem: problem.id), timedelta(seconds=15)
    lost = problem("host/n1", "host-lost", hosts=("n1",))
    silent = problem("unreachable/n1", "node-unreachable", hosts=("n1",))

    def observe(second: int, found: Problem, **node: Any) -> list[tuple[str, bool]]:
        view = tables(replace(make_node("n1"), **node))
        tracker.observe([found], at(second), delay, unknown_causes(view, [found]))
        return [(one.cause, one.resolved_at is None) for one in tracker.alerts.values()]

    for second in range(100):
        if second % (lost_seconds + 10) < lost_seconds:
            alerts = observe(second, lost, lost_since=at(second), session=None)
        else:
            alerts = observe(second, silent)
        assert alerts == [(silent.id, True)] or second < 40
    for second in range(100, 120):
        alerts = observe(second, lost, state=NodeState.DOWN)
    assert alerts == [(silent.id, False), (lost.id, True)]


def test_alert_fires_after_its_delay_when_the_clock_was_set_back() -> None:
    tracker, delay = Tracker((), lambda problem: problem.id), timedelta(seconds=15)
    for second in (10**6, 0, 15):
        tracker.observe([CRASH], at(second), delay)
    assert [alert.cause for alert in tracker.alerts.values()] == [CRASH.id]
