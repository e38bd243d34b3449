from datetime import timedelta

import pytest

from shoal.cli.doctor.dashboard import judge_access
from shoal.cli.doctor.finding import Level
from shoal.cli.doctor.network import judge_dashboard_port
from shoal.model.access.api import AccessStatus, Role, UserStatus
from shoal.model.objects import EPOCH
from tests.unit.shoal.cli.doctor.test_network import listed


def test_taken_port_and_expiring_certificate_are_reported() -> None:
    users = tuple(
        UserStatus(
            name="a",
            role=Role.VIEWER,
            has_password=False,
            created=EPOCH,
            certificate_expires=EPOCH + timedelta(days),
        )
        for days in (3, 300)
    )
    status = AccessStatus(
        dashboard=True,
        listening=False,
        error="taken",
        port=2385,
        addresses=(),
        ca="",
        users=users,
        oidc=None,
    )
    assert [finding.level for finding in judge_access(status, EPOCH)] == [
        Level.PROBLEM,
        Level.WARNING,
    ]


@pytest.mark.root
@pytest.mark.parametrize(("ports", "warnings"), [("23850", 1), ("2385", 0), ("2385-2390", 0)])
def test_firewall_blocking_dashboard_port_is_reported(ports: str, warnings: int) -> None:
    rules = (
        f"table inet guard {{ chain user {{ tcp dport {ports} accept; }}"
        " chain i { type filter hook input priority 0; policy drop; jump user; } }"
    )
    assert len(list(judge_dashboard_port(listed(rules), "shoal", 2385))) == warnings
