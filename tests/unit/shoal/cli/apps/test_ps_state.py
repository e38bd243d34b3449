"""The state of an app in `shoal ps` leads with the services that need attention."""

import pytest

from shoal.cli.apps.listings import print_apps, print_services
from shoal.cli.apps.ps import state_summary
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from tests.builders import START


@pytest.mark.parametrize(
    ("states", "summary"),
    [
        ("", ""),
        ("running completed scheduled", "running"),
        ("stopped completed", "stopped"),
        ("failing failing", "failing"),
        ("completed", "completed"),
        ("completed failing running", "failing (b), 1 running"),
        ("starting failing failing failing", "failing (b, c and 1 more), starting (a)"),
        ("running running stopped", "stopped (c), 2 running"),
    ],
)
def test_state_of_an_app_sums_up_its_services(states: str, summary: str) -> None:
    services = [
        ServiceStatus(name=name, id=name, image="shop", state=state)
        for name, state in zip("abcd", states.split(), strict=False)
    ]
    assert state_summary(services) == summary


@pytest.mark.parametrize("state", ["failing", "scheduled"])
def test_job_is_not_counted_as_a_replica(state: str, capsys) -> None:
    web = ServiceStatus(name="web", id="w", image="a", state="running", running=2, desired=2)
    job = ServiceStatus(
        name="job",
        id="j",
        image="a",
        state=state,
        desired=1,
        mode="replicated-job",
        next_run=START,
    )
    print_apps([AppStatus(name="shop", version=1, services=(web, job))], lambda _: "")
    print_services([job])
    rows = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert (rows[1][2], rows[3][1]) == ("2/2", "-")


def test_partly_updated_app_shows_its_newest_version(capsys) -> None:
    print_apps([AppStatus(name="shop", version=0, newest_version=3)], lambda _: "")
    assert capsys.readouterr().out.splitlines()[1].split()[:2] == ["shop", "3"]
