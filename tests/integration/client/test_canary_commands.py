"""The client side of canaries: what the commands send, and what they make of the answers."""

import asyncio

import pytest
from msgspec.structs import replace

from shoal.cli.__main__ import build_parser, main
from shoal.cli.apps import ps
from shoal.cli.apps.canary.decision import aborted, decide
from shoal.cli.apps.last_rollout import print_last_rollout
from shoal.cli.apps.progress.display import PlainDisplay
from shoal.cli.apps.report import report
from shoal.cli.apps.rollout import RolloutClient
from shoal.common.clock import SystemClock
from shoal.model.api.apps.canaries import CanaryDecision, CanaryOptions, CanaryStatus
from shoal.model.api.apps.deploys import DeployEvent, DeployRequest, ServiceFailure, Verdict
from shoal.model.api.apps.rollouts import RolloutStatus, RolloutStep
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from shoal.model.api.routes.shoal_routes import APP_DEPLOY, CANARY_ABORT
from shoal.model.canary.request_counts import RequestCounts
from tests.integration.client import test_rollout
from tests.integration.client.test_rollout import answer

client, router = test_rollout.client, test_rollout.router

SHOP = "/shoal/v1/apps/shop"
WEB = ServiceStatus(
    name="web", id="w", image="web:1@sha256:0", state="running", running=2, desired=2
)
STATUS = AppStatus(name="shop", version=6, services=(WEB,))
HELD = CanaryStatus(
    service="web",
    service_id="w",
    version=7,
    mode="hold",
    phase="serving",
    is_held=True,
    share=10,
)
HOLDING = replace(STATUS, services=(replace(WEB, canary=HELD),))


def parse(line):
    return build_parser({line.split()[0]}).parse(line.split())


def failed(phase, **failure):
    return Verdict(
        succeeded=False,
        changed=True,
        summary="deployment of shop failed",
        status=STATUS,
        failures=(ServiceFailure(service="web", message="4 of 9 failed", **failure),),
        canaries=(replace(HELD, phase=phase, is_held=False),),
    )


async def reported(client, router, verdict):
    answer(router, "POST", f"{SHOP}/deploy", DeployEvent(verdict=verdict))
    rollout = RolloutClient(client, "shop")
    return await report(
        rollout, rollout.follow(APP_DEPLOY, DeployRequest(document={}), PlainDisplay())
    )


@pytest.mark.parametrize(
    ("line", "options"),
    [
        ("deploy", CanaryOptions()),
        ("deploy --canary 10% web", CanaryOptions(share=10)),
        ("deploy --preview", CanaryOptions(preview=True)),
        ("deploy --watch --no-canary", CanaryOptions(skip=True)),
        ("env set A=1 --no-canary", CanaryOptions(skip=True)),
        ("env apply --no-canary", CanaryOptions(skip=True)),
        ("secret rm key --no-canary", CanaryOptions(skip=True)),
        ("domain add a.test --no-canary", CanaryOptions(skip=True)),
    ],
)
def test_flags_become_canary_options(line, options):
    assert parse(line).canary == options


def test_watch_mode_cannot_hold(capsys):
    assert main(["deploy", "--watch", "--preview"]) == 2
    assert "--watch cannot be combined" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("flags", "version", "is_restored"),
    [("", 7, True), ("--version 5", 5, True), ("", 7, False)],
)
async def test_abort_names_its_version_and_succeeds_if_the_old_one_runs(
    client, router, capsys, flags, version, is_restored
):
    decisions = []

    async def abort(call):
        decisions.append(await call.body(CanaryDecision))
        return call.json(DeployEvent(verdict=failed("aborted", rolled_back=is_restored)))

    router.add("POST", f"{SHOP}/abort", abort)
    answer(router, "GET", f"{SHOP}/canaries", [HELD])
    answer(router, "GET", SHOP, HOLDING)
    status = await decide(CANARY_ABORT, client, parse(f"abort shop {flags}"))
    assert status == (0 if is_restored else 1)
    assert decisions == [CanaryDecision(version=version, confirmed=())]
    assert ("Aborted version 7; shop is at version 6" in capsys.readouterr().out) == is_restored


def test_abort_says_how_to_undo_services_that_were_already_updated():
    verdict = replace(failed("aborted", rolled_back=True), status=replace(STATUS, version=0))
    assert aborted(verdict).summary.endswith("`shoal history shop` lists versions to return to")


@pytest.mark.parametrize("lines", [(), ("\x1b[31mno such table",)])
async def test_failed_canary_is_reported_with_its_own_log_only(client, router, capsys, lines):
    assert await reported(client, router, failed("rolled back", log_lines=lines)) == 1
    quoted = "  | no such table\n" if lines else ""
    assert capsys.readouterr().err.startswith(f"\nweb: 4 of 9 failed\n{quoted}\ndeployment")


@pytest.mark.parametrize(
    ("is_judged", "message", "expected"),
    [
        (True, "no harm seen in 140 requests", "no harm seen in 140 requests"),
        (False, "3 requests", "not judged: 3 requests"),
    ],
)
async def test_successful_deploy_says_whether_its_canary_was_judged(
    client, router, capsys, is_judged, message, expected
):
    canary = CanaryStatus(
        service="web",
        service_id="w",
        mode="automatic",
        phase="promoted",
        is_judged=is_judged,
        message=message,
    )
    verdict = Verdict(
        succeeded=True, changed=True, summary="Deployed", status=STATUS, canaries=(canary,)
    )
    assert await reported(client, router, verdict) == 0
    assert capsys.readouterr().out == f"Canary of web: {expected}\nDeployed\n"


@pytest.mark.parametrize(
    ("is_stored", "advice"),
    [(True, "continues in the cluster"), (False, "run the command again to finish")],
)
async def test_interrupt_says_who_finishes_the_rollout(
    client, router, capsys, is_stored, advice
):
    async def begin(call):
        stream = await call.stream("application/json")
        await stream.json(DeployEvent(is_stored=is_stored))
        await stream.json(DeployEvent(notice="begun"))
        await has_ended.wait()
        return stream.response

    class Interrupting(PlainDisplay):
        def note(self, _):
            command.cancel()

    router.add("POST", f"{SHOP}/deploy", begin)
    answer(router, "GET", SHOP, HOLDING)
    rollout, has_ended = RolloutClient(client, "shop"), asyncio.Event()
    async with asyncio.TaskGroup() as group:
        work = rollout.run(DeployRequest(document={}), Interrupting())
        command = group.create_task(report(rollout, work))
    assert command.cancelled()
    has_ended.set()
    output = capsys.readouterr()
    assert advice in output.err
    assert "`shoal abort shop` removes the canary" in output.out


async def test_ps_shows_both_versions_and_what_waits_for_the_promotion(client, router, capsys):
    counted = replace(
        HELD,
        image="web:2",
        running=1,
        desired=1,
        old=RequestCounts(requests=90, failed=1),
        new=RequestCounts(requests=12, failed=3, slow=2),
        preview_urls=("https://a.test/?shoal-preview=k",),
    )
    steps = (RolloutStep(service="jobs", phase="waiting", state="Waiting"),)
    jobs = replace(WEB, name="jobs", id="j")
    answer(router, "GET", SHOP, replace(HOLDING, services=(jobs, *HOLDING.services)))
    answer(router, "GET", f"{SHOP}/canaries", [counted])
    answer(router, "GET", f"{SHOP}/rollout", RolloutStatus(state="held", steps=steps))
    for path in ("/tasks", "/nodes"):
        answer(router, "GET", path, [])
    assert await ps._show_app(client, parse("ps --app shop")) == 0
    lines = {" ".join(line.split()) for line in capsys.readouterr().out.splitlines()}
    assert lines >= {
        "web 2/2 running (canary held at 10%) web:1",
        "Waiting for the promotion: jobs",
        "web old 90% 2/2 90 1 0 web:1",
        "web new 10% 1/1 12 3 2 web:2",
        "Preview of web: https://a.test/?shoal-preview=k",
        "Run `shoal promote shop` to release version 7, or `shoal abort shop` to remove it.",
    }


async def test_failure_of_an_unwatched_rollout_is_shown(client, router, capsys):
    step = RolloutStep(
        service="web", phase="failed", state="Rolled back", message="4 of 9 failed"
    )
    rollout = RolloutStatus(
        version=7, state="failed", updated_at=SystemClock().now(), steps=(step,)
    )
    answer(
        router, "GET", f"{SHOP}/rollout", rollout, rollout, replace(rollout, state="succeeded")
    )
    for app, service in (("shop", ""), ("shop", "db"), ("shop", "")):
        await print_last_rollout(client, app, service)
    (line,) = capsys.readouterr().out.splitlines()
    assert line.startswith("The deploy of version 7 failed ")
    assert line.endswith(": web: 4 of 9 failed")
