"""A rollout keeps all that it knows in the store, and looks again only when it has to."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.apps.rollout.driver import Driver
from manager.state.replicas import rescaling
from manager.store import keys
from manager.store.codec import encode, encode_object
from manager.store.election import Candidate
from manager.store.kv import DeleteRange, Put
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.canary.records import Canary
from shoal.model.defaults import image_of
from shoal.model.objects import Service, TaskStatus
from shoal.model.rollouts import AppRollout, RolloutTimers
from shoal.model.states import TaskState
from tests.unit.manager.api.control_loop import control_loop
from tests.unit.manager.apps.app_cluster import APP, after, project, simulated
from tests.unit.manager.apps.canary_cluster import web, with_canaries
from tests.unit.manager.apps.policies.test_members import break_members, checked
from tests.unit.manager.apps.rollout.test_stored_rollouts import (
    changing_leaders,
    leave,
    recorded,
    stored,
)
from tests.unit.manager.apps.rollout.test_waiting_steps import docker
from tests.unit.manager.apps.test_sleep import sleeper

FAILS = TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")
HOLD = CanaryOptions(preview=True)


def replicated(image, count, **deploy):
    return {"image": image, "deploy": {"replicas": count, **deploy}}


async def success(cluster):
    await cluster.shop.deploy(project(web=replicated("web:1", 4), db="db"))
    return await cluster.shop.deploy(project(web=replicated("slow", 4), db="db"))


async def crash_loop(cluster):
    return await cluster.shop.deploy(project(web={"image": "crash", "restart": "always"}))


async def crash_and_rollback(cluster):
    await cluster.shop.deploy(project(api="api", web=after("web:1", "api")))
    return await cluster.shop.deploy(project(api="crash", web=after("web:2", "api")))


async def timeout(cluster):
    await cluster.shop.deploy(project(web="web"))
    return await cluster.shop.deploy(project(web="hung"), timeout=20)


async def deadline_of_the_updater(cluster):
    await cluster.shop.deploy(project(web="web"))
    return await cluster.shop.deploy(project(web="stuck"))


async def depends_on(cluster):
    return await cluster.shop.deploy(
        project(
            db="slow",
            seed=after("job", "db") | {"restart": "no"},
            web=after("web", "seed", "started"),
        )
    )


async def refused_write(cluster):
    shop = cluster.shop
    await shop.deploy(project(db="db", web=after("web:1", "db")))
    deploy = shop.start(shop.deploy(project(db="slow", web=after("web:2", "db"))))
    await asyncio.sleep(5)
    await docker(
        shop,
        replace(shop.service("web").spec, labels={**shop.service("web").spec.labels, "a": "b"}),
    )
    return await deploy


async def good_canary(cluster):
    await cluster.shop.deploy(project(web=web("old")))
    return await cluster.shop.deploy(project(web=web("new")))


async def bad_canary(cluster):
    await cluster.shop.deploy(project(web=web("old")))
    return await cluster.shop.deploy(project(web=web("bad")))


async def hold(cluster):
    def services(image):
        return project(api=image, web=web(image) | after(image, "api"), worker=image)

    await cluster.shop.deploy(services("old"))
    assert (await cluster.shop.deploy(services("new"), canary=HOLD)).is_held


async def promotion(cluster):
    await hold(cluster)
    return await cluster.decide("promote")


async def abort(cluster):
    await hold(cluster)
    return await cluster.decide("abort")


async def members(cluster):
    await cluster.shop.deploy(checked())
    return await cluster.shop.deploy(checked(release=2))


async def members_without_majority(cluster):
    await cluster.shop.deploy(checked())
    await break_members(cluster.shop, "kv1", "kv2")
    return await cluster.shop.deploy(checked(release=2))


async def removal_and_new_mode(cluster):
    await cluster.shop.deploy(project(old="lingering", log="draining"))
    log = {"image": "log", "deploy": {"mode": "global"}}
    return await cluster.shop.deploy(project(new="new", log=log), remove_orphans=True)


async def conversion_to_a_job(cluster):
    verdict = await cluster.shop.deploy(project(web="slow", seed="job", init="once"))
    assert cluster.shop.notices.count("it is now a job") == 2
    return verdict


async def rollback_at_once(cluster):
    await cluster.shop.deploy(
        project(db="db:1", web=after("web:1", "db") | replicated("web:1", 3))
    )
    await cluster.shop.deploy(
        project(db="db:2", web=after("web:2", "db") | replicated("web:2", 3))
    )
    return await cluster.shop.rollback()


async def sleeping_service(cluster):
    shop = cluster.shop
    await shop.deploy(sleeper("web:1"))
    now = shop.manager.clock.now()
    await shop.manager.write(*rescaling(shop.memory, shop.service("web"), 0, "idle", now))
    await asyncio.sleep(30)
    verdict = await shop.deploy(sleeper("web:2"))
    assert "Waking" in {event.progress.state for event in shop.events if event.progress}
    return verdict


def transcript_of(scenario):
    """Return each write of a spec, a canary's phase and a rollout's states, with its time."""
    lines = []

    def describe(event):
        match found := event.object:
            case Service() if "-canary-" not in found.spec.name:
                return found.spec.name, event.after and (
                    found.spec_version,
                    image_of(found.spec),
                )
            case Canary():
                return "canary", found.phase
            case AppRollout():
                steps = {s.key: s.now for s in found.services.values()}
                return "rollout", (steps, found.notices, found.is_held, found.result)
        return None

    @with_canaries
    async def run(cluster):
        def note(events):
            now = cluster.shop.manager.clock.now()
            lines.extend((now, *line) for line in filter(None, map(describe, events)))

        cluster.memory.listen(note)
        lines.append((await scenario(cluster)).succeeded)
        assert not cluster.memory.all_keyed(RolloutTimers)

    run()
    return lines


def slow(scenario, succeeds):
    return pytest.param(scenario, succeeds, marks=pytest.mark.slow)


@pytest.mark.parametrize(
    ("scenario", "succeeds"),
    [
        (crash_loop, False),
        (crash_and_rollback, False),
        (timeout, False),
        slow(success, True),
        slow(deadline_of_the_updater, False),
        slow(depends_on, True),
        slow(refused_write, False),
        slow(good_canary, True),
        slow(bad_canary, False),
        slow(promotion, True),
        slow(abort, False),
        slow(members, True),
        slow(members_without_majority, True),
        slow(removal_and_new_mode, True),
        slow(conversion_to_a_job, True),
        slow(rollback_at_once, True),
        slow(sleeping_service, True),
    ],
)
def test_driver_that_is_rebuilt_after_every_step_gives_the_same_transcript(
    scenario, succeeds, monkeypatch
):
    expected, advance = transcript_of(scenario), Driver.advance

    async def rebuilt(driver):
        rollout, measuring = driver._writer.stored(), driver._room
        parts = driver._operations, driver._clock, driver._ask_agent
        driver.__init__(*parts, rollout, driver._is_in_charge)
        driver._room = measuring  # the nodes' answers may be on their way
        return await advance(driver)

    monkeypatch.setattr(Driver, "advance", rebuilt)
    assert transcript_of(scenario) == expected
    assert expected[-1] is succeeds


def seconds_taken(shop):
    return (stored(shop).updated_at - stored(shop).created_at).total_seconds()


@pytest.mark.parametrize("image", ["hung", "silent"])
def test_timeout_does_not_start_again_under_new_leaders(image):
    @simulated
    async def run(shop):
        async with changing_leaders(shop, 9), asyncio.timeout(100):
            verdict = await shop.deploy(project(web=image), timeout=40)
        assert "40 s" in verdict.failures[0].message
        assert 40 <= seconds_taken(shop) < 50

    run()


@simulated
async def test_crash_count_does_not_start_again_under_new_leaders(shop):
    async with changing_leaders(shop, 3), asyncio.timeout(100):
        verdict = await shop.deploy(project(web={"image": "crash", "restart": "always"}))
    assert "(3 times)" in verdict.failures[0].message


@simulated
async def test_nodes_may_report_before_a_new_leader_applies_a_timeout(shop):
    await leave(shop, project(web="hung"), timeout=20)
    await asyncio.sleep(10)
    shop.manager.leading.cancel()
    await asyncio.sleep(600)
    await shop.manager.kv.txn((), (DeleteRange(keys.LEADER_KEY),))
    leader = encode(Candidate("m1", ""))
    await shop.manager.kv.txn((), (Put(keys.LEADER_KEY, leader),))
    async with changing_leaders(shop, 60):
        (task,) = shop.memory.tasks_of_service(shop.service("web").id)
        await shop.report(task, TaskStatus(state=TaskState.RUNNING), delay=5)
        await asyncio.sleep(20)
    assert stored(shop).result.succeeded


@simulated
async def test_timers_of_an_earlier_rollout_do_not_count(shop):
    await leave(shop, project(web="hung"))
    await asyncio.sleep(200)
    assert (await shop.deploy(project(web="slow"), timeout=40)).succeeded


@pytest.mark.parametrize("is_behind", [False, True])
def test_rollback_goes_on_after_a_leader_that_stores_no_timers(is_behind):
    @simulated
    async def run(shop):
        await shop.deploy(project(web="slow"))
        await leave(shop, project(web="crash"))
        earlier = shop.memory.keyed(RolloutTimers, APP)
        await asyncio.sleep(3)
        assert stored(shop).services["shop_web"].now.rolls_back_for
        shop.manager.leading.cancel()
        key = keys.object_key(earlier).encode()
        await shop.manager.kv.txn(
            (), (Put(key, encode_object(earlier)) if is_behind else DeleteRange(key),)
        )
        async with changing_leaders(shop, 100):
            await asyncio.sleep(90)
        failure = stored(shop).services["shop_web"].now.failure
        assert failure.message == "exited with status 1"
        assert failure.outcome.splitlines()[0] == "web was rolled back: 1 of 1 tasks running"

    run()


@pytest.mark.parametrize("hours", [-1, 1])
def test_wrong_clock_of_a_node_neither_delays_nor_fails_a_deploy(hours):
    @simulated
    async def run(shop):
        async def report(task, status):
            status = replace(
                status, timestamp=shop.manager.clock.now() + timedelta(hours=hours)
            )
            await shop.manager.kv.txn(
                (), (Put(keys.status_key(task.id).encode(), encode(status)),)
            )

        shop.report = report
        async with changing_leaders(shop, 2):
            assert (await shop.deploy(project(web="slow"), timeout=40)).succeeded
        assert seconds_taken(shop) < 40

    run()


async def admit_slowly(_):
    await asyncio.sleep(3)


@simulated
async def test_timeout_does_not_count_the_wait_for_the_writes_of_other_services(shop):
    await shop.deploy(project(**dict.fromkeys("abcde", "web:1")))
    shop.manager.checks.observers.append(admit_slowly)
    deploy = shop.start(shop.deploy(project(**dict.fromkeys("abcde", "web:2")), timeout=10))
    with shop.memory.woken_by(Service) as changed:
        while shop.images()["d"] != "web:2":
            changed.clear()
            await changed.wait()
    shop.deciding.cancel()  # the last service has no new task yet when it is first judged
    await asyncio.sleep(5)
    async with control_loop(shop.manager):
        assert [failure.message for failure in (await deploy).failures] == []


@simulated
async def test_service_may_become_a_job_while_others_are_still_written(shop):
    shop.manager.checks.observers.append(admit_slowly)
    assert (await shop.deploy(project(a="once", b="web", c="web"))).succeeded
    assert "service a exited with status 0" in shop.notices


@with_canaries
async def test_waiting_and_held_rollouts_take_no_steps(cluster):
    shop, steps, advance = cluster.shop, [], Driver.advance
    await hold(cluster)
    await shop.deploy(project(web="web"), "other")
    await leave(shop, project(web="hung"), app="other")
    await asyncio.sleep(20)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Driver, "advance", lambda driver: steps.append(1) or advance(driver))
        await asyncio.sleep(120)
    assert (steps, len(shop.memory.all_keyed(RolloutTimers))) == ([], 2)


@pytest.mark.slow
@simulated
async def test_records_of_a_large_app_are_written_once_a_second_at_most(shop):
    await shop.deploy(project(**{f"s{number}": "web:1" for number in range(200)}))
    records = recorded(shop, RolloutTimers)
    verdict = await shop.deploy(project(**{f"s{number}": "web:2" for number in range(200)}))
    assert verdict.succeeded
    assert len(records) <= seconds_taken(shop)
    assert max(len(encode_object(record)) for record in records) < 100_000
