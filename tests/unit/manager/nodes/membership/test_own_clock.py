"""The only manager names a clock that has jumped, unless something confirms it."""

import asyncio
from datetime import timedelta
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from manager.cluster_objects.clock_reports import ClockReports
from manager.nodes.membership import own_clock
from shoal.cli.doctor import clock as doctor
from shoal.cli.doctor.finding import CheckedHost
from shoal.common.host.config import HostConfig
from shoal.common.host.host_problems import HostProblems
from shoal.common.pki.identity import IdentityStore
from tests.unit.shoal.common.trusted import FixedClock, Trust

pytestmark = pytest.mark.looptime
DAY = timedelta(days=1)


class Host:
    """A manager of an old cluster, whose clock is `days` ahead at its start."""

    def __init__(self, run: Path, days: int = 0, managers: int = 1) -> None:
        trust, view = Trust(), Mock()
        view.cluster().created_at = trust.now - 1000 * DAY
        view.cluster().root_ca = trust.authority.roots_pem.decode()
        view.manager_nodes.return_value = range(managers)
        self.now, self.clock = trust.now, FixedClock(trust.now + days * DAY)
        self.problems, identity = HostProblems(run), trust.identity(lifetime=90 * DAY)
        self.own = own_clock.OwnClock(identity, view, self.clock, self.problems, ClockReports())

    async def titles(self, days: int) -> list[str]:
        self.clock.time = self.now + days * DAY
        await self.own.check(AsyncMock())
        return [problem.title.partition(",")[0] for problem in self.problems.all()]


@pytest.fixture(autouse=True)
def is_synchronized(monkeypatch) -> Mock:
    monkeypatch.setattr(own_clock, "is_clock_synchronized", answer := Mock(return_value=False))
    return answer


@pytest.mark.parametrize(
    ("start", "days", "words"),
    [(0, -3, "back by 3 days"), (0, 200, "ahead by 200 days"), (200, 200, "ahead by 110 days")],
)
async def test_jump_is_named_until_the_clock_returns(tmp_path: Path, start, days, words):
    host = Host(tmp_path, start)
    assert await host.titles(days) == [f"The clock has jumped {words}"]
    assert await host.titles(0) == []


@pytest.mark.parametrize(("start", "days"), [(0, 0), (0, 7), (60, 60), (100, 100), (-900, 0)])
async def test_suspension_downtime_and_correction_are_no_problem(tmp_path: Path, start, days):
    assert await Host(tmp_path, start).titles(days) == []


async def test_jump_is_accepted_with_ntp_other_managers_or_after_a_day(
    tmp_path: Path, is_synchronized: Mock
) -> None:
    assert await Host(tmp_path, managers=3).titles(-3) == []
    host = Host(tmp_path)
    assert await host.titles(-3)
    await asyncio.sleep(DAY.total_seconds() + 1)
    assert await host.titles(-2) == []
    assert await host.titles(-5)
    is_synchronized.return_value = True
    assert await host.titles(-5) == []


async def test_date_before_the_creation_is_named_until_ntp_confirms_it(
    tmp_path: Path, is_synchronized: Mock
) -> None:
    host = Host(tmp_path, -1200)
    assert await host.titles(-1200) == [
        "The clock is 200 days behind the creation of the cluster"
    ]
    is_synchronized.return_value = True
    assert await host.titles(-1200) == []


def test_doctor_names_a_root_of_the_future(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("manager.ca.authority._ALWAYS", FixedClock().now() + 200 * DAY)
    trust = Trust()
    IdentityStore(tmp_path / "identity").save(trust.identity(signed=trust.now + 200 * DAY))
    (finding,) = doctor.certificate(CheckedHost(config=HostConfig(state=str(tmp_path))))
    assert "root certificate is valid from" in finding.says
    assert "docker swarm ca --rotate" in finding.helps
