"""A channel that keeps failing is a problem, and the heartbeat vouches for the store."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.monitoring.alerts import configuration
from manager.monitoring.alerts.rules import Tracker
from manager.monitoring.problems.alert_channels import failing_channels
from manager.monitoring.problems.facts import Facts
from shoal.model.api.problems import Problem
from shoal.model.problems.alerts import AlertChannel
from tests.builders import at, tables
from tests.unit.manager.monitoring.alerts.test_notifier import CRASH, STORE, Lab, alerting

pytestmark = pytest.mark.looptime


def warnings(lab: Lab) -> list[Problem]:
    return list(failing_channels(lab.manager.memory, Facts(now=lab.manager.clock.now())))


async def test_failing_channel_is_a_warning_that_only_the_other_channels_get() -> None:
    async with alerting() as lab:
        await lab.add("ntfy")
        lab.broken = {"ntfy"}
        await lab.sent_during(40, CRASH)
        assert warnings(lab) == []
        await lab.sent_during(40)
        (warning,) = warnings(lab)
        assert (warning.id, warning.severity) == ("alert-channel/ntfy", "warning")
        assert "it is broken" in warning.reason
        assert "a.test/t" not in repr(warning)
        assert [message.cause for message in await lab.sent_during(30, warning)] == [warning.id]
        lab.broken = set()
        (missed,) = await lab.sent_during(130, warning)
        assert (missed.cause, missed.status, warnings(lab)) == (CRASH.id, "resolved", [])


async def test_delivered_test_message_ends_the_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    async with alerting() as lab:
        monkeypatch.setattr(configuration, "deliver", lambda _, *sent: lab.deliver(*sent))
        lab.broken = {"webhook"}
        await lab.sent_during(110, CRASH)
        assert warnings(lab)[0].actions[0].command == "shoal alerts test webhook"
        lab.broken = set()
        await lab.configuration.test("webhook")
        await asyncio.sleep(10)
        assert warnings(lab) == []


def test_failing_channel_is_retried_with_one_alert_at_any_age() -> None:
    channel = AlertChannel(
        id="c", name="c", kind="webhook", severity="warning", destination="", sealed=b""
    )
    tracker = Tracker((), lambda problem: problem.kind)
    for second, problem in enumerate((CRASH, STORE)):
        tracker.observe([problem], at(second), timedelta())
        for alert in list(tracker.alerts.values()):
            tracker.failed(alert, "c")
    tracker.observe([], at(2), timedelta())
    failing, later = replace(channel, error="status 410"), at(30 * 86400)
    assert [alert.cause for alert in tracker.due(tables(), failing, later)] == [STORE.id]
    assert tracker.due(tables(), channel, later) == []


@pytest.mark.parametrize("fault", ["lost writes", "full"])
async def test_heartbeat_pauses_while_the_store_takes_no_writes(fault: str) -> None:
    async with alerting() as lab:
        etcd = lab.manager.etcd
        await lab.add("heartbeat")
        await lab.sent_during(10)
        etcd.faults.lost_request = float(fault == "lost writes")
        etcd.files.full = {1} if fault == "full" else set()
        await lab.sent_during(130)
        assert lab.beats == 1
        etcd.faults.lost_request, etcd.files.full = 0, set()
        await lab.sent_during(10)
        assert lab.beats == 2
