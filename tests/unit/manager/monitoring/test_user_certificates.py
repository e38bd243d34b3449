"""The warning before a user's certificate expires."""

from datetime import timedelta
from types import SimpleNamespace

import pytest

from manager.access.app_views import visible_alerts, visible_problems
from manager.monitoring.problems.user_certificates import expiring_user_certificates
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.api import Role
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.access.records import AppUser, User
from shoal.model.api.alerts import AlertsStatus, SettingsSpec
from tests.builders import START, tables


def user(days: int, kind: type[User] = User, name: str = "ann", **more) -> User:
    return kind(
        id=kind.id_for(name),
        name=name,
        role=Role.DEPLOYER,
        created_at=START,
        fingerprint="AB",
        certificate_expires=START + timedelta(days=days),
        **more,
    )


def problems(stored: User, day: float):
    return list(expiring_user_certificates(tables(stored), START + timedelta(days=day)))


@pytest.mark.parametrize(
    ("days", "day", "warns"),
    [
        (365, 334, False),
        (365, 336, True),
        (365, 366, True),
        (1, 2, False),
        (20, 1, False),
        (20, 16, True),
        (1, 0.9, False),
    ],
)
def test_warning_comes_near_the_end_of_a_lasting_certificate(days, day, warns) -> None:
    assert bool(problems(user(days), day)) is warns


@pytest.mark.parametrize("more", [{}, {"kind": AppUser, "apps": ("shop",), "is_token": True}])
def test_warning_becomes_an_error_with_the_same_advice_once_the_certificate_expires(more):
    (before,), (after,) = (problems(user(90, **more), day) for day in (89, 91))
    assert (after.id, after.actions) == (before.id, before.actions)
    assert after.severity == "error", "channels are notified of a warning that gets worse"
    assert after.title.endswith("has expired")
    assert after.actions[0].command in after.reason, "an alert has no actions"


def test_token_gets_its_own_advice_and_a_git_job_none() -> None:
    token = {"apps": ("shop",), "is_token": True}
    (problem,) = problems(user(90, AppUser, "ci", **token), 80)
    assert problem.title == "Token ci expires on 2026-04-01"
    assert problem.actions[0].command == "shoal token create --role deployer --app shop"
    assert not problems(user(90, AppUser, "git:shop", **token), 89.5)


@pytest.mark.parametrize(
    ("name", "role", "sees"), [("bob", "admin", 1), ("ann", "viewer", 1), ("bob", "viewer", 0)]
)
def test_only_admins_and_the_user_see_the_problem_and_its_alert(name, role, sees) -> None:
    (problem,) = problems(user(365), 340)
    alerts = (SimpleNamespace(cause=problem.id),)
    status = AlertsStatus(alerts=alerts, channels=(), silences=(), settings=SettingsSpec())
    with acting_as(Caller(kind=CallerKind.USER, name=name, role=role)):
        assert len(visible_problems(tables(), (problem,))) == sees
        assert len(visible_alerts(tables(), status).alerts) == sees
