"""The daily check and its summary, on a simulated store."""

import asyncio
from contextlib import asynccontextmanager
from datetime import timedelta

import msgspec
import pytest
from msgspec.structs import replace

from shoal.common.aio.concurrent import alongside
from shoal.model.api.alerts import SilenceSpec
from shoal.model.api.node_checks.tag_lookups import PresentTag
from shoal.model.api.routes.shoal_routes import TAG_DIGEST
from shoal.model.apps.image_checks import DAILY, DailyImageCheck
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.changes import Update
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import APP_LABEL
from tests.unit.manager.api.manager_api import MANAGER2
from tests.unit.manager.monitoring.alerts.test_notifier import alerting

pytestmark = pytest.mark.looptime

RUNNING, SECOND, THIRD = (f"sha256:{digit * 64}" for digit in "123")
ON = DailyImageCheck(id=DailyImageCheck.id_for(DAILY))


class Agent:
    """Every tag points to `digest`, and tag lists are empty. Without a digest, lookups fail."""

    def __init__(self, digest):
        self.digest, self.requests = digest, 0

    async def __call__(self, _node, target, _headers):
        self.requests += 1
        if not self.digest:
            return 503, b'{"message": "registry is down"}'
        found = PresentTag(digest=self.digest, has_moved=self.digest != RUNNING)
        return 200, msgspec.json.encode(found if target.startswith(TAG_DIGEST.path()) else {})


@pytest.fixture(autouse=True)
def _no_threads(monkeypatch):
    """Virtual time does not wait for a thread."""

    async def at_once(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", at_once)


def service_of(number):
    spec = {
        "Name": f"app{number}_web",
        "Labels": {APP_LABEL: f"app{number}"},
        "TaskTemplate": {"ContainerSpec": {"Image": f"r.test/web:main@{RUNNING}"}},
    }
    return Service(id=f"{number:025}", spec=msgspec.convert(spec, ServiceSpec))


@asynccontextmanager
async def checking(apps=2):
    async with alerting() as lab:
        lab.manager.outside.ask_agent = agent = Agent(SECOND)
        await lab.manager.create(*map(service_of, range(apps)))
        async with alongside(lab.manager.run_row("daily image check")):
            yield lab, agent


async def next_day(lab):
    daily = lab.manager.memory.keyed(DailyImageCheck, DAILY)
    nearly_due = lab.manager.clock.now() - timedelta(days=1, seconds=-2)
    await lab.manager.write(Update(replace(daily, checked_at=nearly_due)))
    return await lab.sent_during(10)


async def test_summary_is_sent_only_for_new_findings():
    async with checking() as (lab, agent):
        assert (await lab.sent_during(10), agent.requests) == ([], 0)
        await lab.manager.create(ON)
        (first,) = await lab.sent_during(10)
        assert (first.subject, agent.requests) == ("[summary] Images: 2 outdated", 1)
        assert first.images[0] == "app0/web (r.test/web:main): new digest"
        assert (await next_day(lab), agent.requests) == ([], 2)
        agent.digest = THIRD
        (second,) = await next_day(lab)
        assert second.id != first.id
        agent.digest = ""
        (third,) = await next_day(lab)
        assert third.title == "Images: 2 unknown"
        agent.digest = RUNNING
        assert await next_day(lab) == []


async def test_new_leader_sends_the_summary_only_to_channels_that_lack_it():
    async with checking() as (lab, _):
        await lab.add("ntfy")
        await lab.add("webhook", name="pager", severity="critical")
        lab.broken = {"ntfy"}
        await lab.manager.create(ON)
        (first,) = await lab.sent_during(10)
        await lab.elect(MANAGER2)
        lab.broken = set()
        (late,) = await lab.sent_during(30)
        assert (late.id, late.manager) == (first.id, "m2")


async def test_silence_delays_the_summary():
    async with checking() as (lab, _):
        await lab.configuration.silence(SilenceSpec(match="all", duration="15s"))
        await lab.manager.create(ON)
        assert await lab.sent_during(10) == []
        assert len(await lab.sent_during(10)) == 1


async def test_cluster_from_a_backup_does_not_check_before_its_take_over():
    async with checking() as (lab, agent):
        await lab.manager.create(
            PendingTakeOver(
                id=PendingTakeOver.id_for(PENDING), backup_taken_at=lab.manager.clock.now()
            ),
            ON,
        )
        assert (await lab.sent_during(10), agent.requests) == ([], 0)


async def test_long_summary_counts_the_lines_that_do_not_fit():
    async with checking(apps=30) as (lab, _):
        await lab.manager.create(ON)
        (summary,) = await lab.sent_during(10)
        body = summary.body(1000)
        assert f"and {30 - body.count('): new digest')} more\n" in body
