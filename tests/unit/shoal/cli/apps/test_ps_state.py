"""The state of an app in `shoal ps` leads with the services that need attention."""

import pytest

from shoal.cli.apps.ps import state_summary
from shoal.model.api.apps.deploys import ServiceStatus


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
