"""Problems and metrics of canaries and of autoscaled services."""

from typing import Any

import pytest
from msgspec.structs import replace

from manager.api.observability.metrics import service_samples
from shoal.model.access.audit import SHOAL
from shoal.model.autoscaling.records import ScaleChange, ServiceScale
from shoal.model.autoscaling.settings import MANUAL_LABEL, SCALE_LABEL
from shoal.model.canary.records import Canary, CanaryMode, CanaryPhase, CanaryResult
from shoal.model.objects import StoredObject
from shoal.model.rollouts import AppRollout
from tests.builders import at, make_service, make_spec, make_task, tables
from tests.unit.manager.monitoring.problems.test_diagnosis import (
    DAY,
    WEB,
    crashed,
    problems,
    waiting,
)

TASK = make_task("t", WEB)
HELD = Canary(
    id=Canary.id_for(WEB.id),
    app="shop",
    rollout="r1",
    app_version=7,
    spec_version=WEB.spec_version,
    candidate="candidate",
    mode=CanaryMode.HOLD,
    phase=CanaryPhase.SERVING,
    share=10,
    started_at=at(0),
    updated_at=at(0),
)
FAILED = replace(
    HELD, phase=CanaryPhase.ROLLED_BACK, result=CanaryResult(message="new: 4 of 9 failed")
)


def rollout(uid: str) -> AppRollout:
    identity = AppRollout.id_for("shop")
    return AppRollout(
        id=identity, uid=uid, app="shop", app_version=7, caller=SHOAL, manager="m"
    )


def scaled(settings: str, replicas: int, running: int = 2, **labels: Any) -> list[StoredObject]:
    web = make_service(spec=make_spec(replicas=2, labels={SCALE_LABEL: settings, **labels}))
    change = ScaleChange(time=at(0), before=1, after=replicas, reason="90 requests a second")
    record = ServiceScale(
        id=ServiceScale.id_for(web.id),
        replicas=replicas,
        spec_version=web.spec_version,
        changes=(change,),
        updated_at=at(0),
    )
    return [web, record, *(make_task(f"t{n}", web, slot=n + 1) for n in range(running))]


def test_rolled_back_canary_is_a_warning_with_its_numbers() -> None:
    (problem,) = problems(WEB, TASK, FAILED, rollout("r1"))
    assert (problem.kind, problem.severity) == ("rolled-back", "warning")
    assert problem.reason.startswith("New: 4 of 9 failed. Version 7 of shop has not replaced")


def test_rolled_back_canary_ends_with_time_deploy_or_update() -> None:
    assert not problems(WEB, TASK, FAILED, now=DAY + 1)
    assert not problems(WEB, TASK, FAILED, rollout("r2"))
    assert not problems(replace(WEB, updated_at=at(5)), TASK, FAILED)
    assert not problems(WEB, TASK, replace(FAILED, spec_version=WEB.spec_version - 1))
    assert not problems(WEB, TASK, replace(FAILED, phase=CanaryPhase.ABORTED))


def test_broken_old_version_hides_the_rolled_back_canary() -> None:
    assert [p.id for p in problems(WEB, crashed(2), crashed(4), FAILED)] == ["service/web"]


def test_hold_is_a_warning_after_a_day() -> None:
    assert not problems(WEB, TASK, HELD, now=DAY - 1)
    (problem,) = problems(WEB, TASK, HELD, now=DAY)
    assert (problem.kind, problem.actions[0].command) == (
        "canary-held",
        "shoal promote shop --version 7",
    )


def test_service_that_stays_at_max_is_a_warning() -> None:
    assert not problems(*scaled("max=2", 2), now=600)
    (problem,) = problems(*scaled("max=2", 2), now=900)
    assert problem.title == "web stays at its maximum of 2 replicas"
    assert "90 requests a second" in problem.reason


@pytest.mark.parametrize(
    "objects",
    [
        scaled("max=3", 2),
        scaled("min=2,max=2", 2),
        scaled("min=0", 1, running=1),
        scaled("min=0,max=2", 0, running=0),
        scaled("max=2", 2, **{MANUAL_LABEL: "true"}),
    ],
    ids=["below", "fixed", "only sleeps", "asleep", "by hand"],
)
def test_other_autoscaled_services_are_no_problem(objects: list[StoredObject]) -> None:
    assert not problems(*objects, now=DAY)


def test_advice_for_no_room_does_not_pause_autoscaling() -> None:
    objects = scaled("max=3", 3)
    pending = waiting(objects[0], "no suitable node (1 of 1: not enough memory)")
    (problem,) = problems(*objects, replace(pending, slot=3), now=DAY)
    assert (problem.kind, "Autoscaling has chosen" in problem.reason) == ("no-room", True)
    assert not any("--replicas" in action.command for action in problem.actions)


@pytest.mark.parametrize(
    ("refusals", "labels"),
    [
        ("1 of 1: missing plugin nas", ["Install and enable the plugin nas"]),
        ("1 of 1: missing plugin nas: it exits", ["Repair the plugin nas"]),
        (
            "1 of 2: constraint node.role==manager; 1 of 2: missing plugin nas",
            ["Install and enable the plugin nas", "Edit the placement"],
        ),
    ],
)
def test_advice_for_a_missing_plugin_names_the_plugin(refusals: str, labels: list[str]) -> None:
    objects = scaled("max=3", 3)
    pending = waiting(objects[0], f"no suitable node ({refusals})")
    found = problems(*objects, replace(pending, slot=3), now=DAY)
    assert [action.label for action in found[0].actions] == labels


def test_metrics_show_canary_limits_and_sleep() -> None:
    web, record = scaled("min=0,max=4", 0, running=0)
    samples = list(service_samples(tables(web, record, HELD), web))
    assert {s.metric.removeprefix("service_"): s.value for s in samples} == {
        "desired_tasks": 0,
        "running_tasks": 0,
        "canary_phase": 1,
        "canary_share_ratio": 0.1,
        "min_replicas": 0,
        "max_replicas": 4,
        "asleep": 1,
    }
