"""Small and awaited backups do not wait behind long ones, within a node's memory."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.backup.volumes.admission import Turn, places_of_node, wait_of
from manager.backup.volumes.coverage import AppVolume
from manager.backup.volumes.status import backup_status
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from shoal.common.aio.copy_watch import unmeasured
from shoal.model.api.volume_backups import BackupRequest
from shoal.model.objects import NodeReport
from tests.polling import until
from tests.unit.manager.backup.backed_up_apps import HOUR, MINUTE, app_with, simulated

GIGABYTE = 10**9


def turn(name: str, node: str = "w1", **fields) -> Turn:
    volume = AppVolume(app=name, name=name, copy="1", volume=name, node_id=node, hostname=node)
    return Turn(volume=volume, **fields)


LONG = [turn("a", age=900), turn("b", age=600)]
SMALL, AWAITED = turn("small", expected=2), turn("awaited", is_awaited=True)


@pytest.mark.parametrize(("gigabytes", "total"), [(0.4, 1), (1, 2), (2, 3), (64, 3), (0, 3)])
def test_memory_of_a_node_limits_its_jobs(gigabytes, total):
    assert places_of_node(int(gigabytes * GIGABYTE)).total == total


@pytest.mark.parametrize(
    ("due", "running", "gigabytes", "outcome"),
    [
        (SMALL, LONG, 2, "starts"),
        (turn("first"), LONG, 2, "starts"),
        (turn("large", expected=100), LONG, 2, "waits"),
        (turn("test", is_test=True), LONG, 2, "waits"),
        (turn("large", expected=100, is_awaited=True), LONG, 2, "starts"),
        (SMALL, [*LONG, turn("first", age=5)], 2, "waits"),
        (SMALL, [*LONG, turn("first", age=40)], 2, "first"),
        (AWAITED, [*LONG, turn("first", age=5)], 2, "first"),
        (AWAITED, [*LONG, turn("other", age=1, expected=2)], 2, "waits"),
        (AWAITED, [*LONG, turn("other", age=1, is_awaited=True)], 2, "waits"),
        (SMALL, [*LONG, turn("test", age=9000, is_test=True)], 2, "test"),
        (SMALL, LONG[:1], 1, "starts"),
        (SMALL, LONG[:1], 0.5, "waits"),
        (AWAITED, LONG[:1], 0.5, "a"),
        (AWAITED, [turn("awaited", age=900)], 2, "waits"),
        (AWAITED, [turn("awaited", age=900, is_cleanup=True)], 2, "awaited"),
        (SMALL, [turn(n, age=900, group="x") for n in "abc"], 2, "waits"),
        (SMALL, [turn(n, n, age=900) for n in "abcd"], 2, "starts"),
        (turn("large", expected=100), [turn(n, n, age=900) for n in "abcd"], 2, "waits"),
        (SMALL, [turn(n, n, age=900 - ord(n)) for n in "abcdef"], 2, "f"),
        (SMALL, [turn(n, n, age=900, group="x") for n in "abcdefghi"], 2, "starts"),
    ],
)
def test_due_job_starts_or_waits_or_displaces_another(due, running, gigabytes, outcome):
    wait = wait_of(due, running, int(gigabytes * GIGABYTE))
    found = (
        "starts" if wait is None else wait.gives_way.volume.name if wait.gives_way else "waits"
    )
    assert found == outcome


async def start_long_backups(apps, *volumes: str) -> None:
    """Run `shop` and `album` on one node, and begin backups of `album` that take a day."""
    await apps.deploy(app_with("data", on="w1"))
    await apps.deploy(app_with(*volumes, on="w1"), "album")
    apps.disks.seconds = 2
    await apps.schedule(cron="@daily")
    await asyncio.sleep(5 * MINUTE)
    apps.disks.seconds_of = {f"album_{volume}": 24 * HOUR for volume in volumes}
    await apps.call(apps.handlers.back_up, BackupRequest(), "album")
    await asyncio.sleep(5 * MINUTE)
    assert len(apps.disks.running) == min(len(volumes), 3)


@pytest.mark.parametrize("count", [2, 5])
def test_deploy_and_small_backup_pass_long_backups(count):
    @simulated
    async def run(apps):
        await start_long_backups(apps, *"abcde"[:count])
        oldest = apps.disks.running[:2]
        assert (await apps.cluster.deploy(app_with("data", on="w1", image="app:2"))).succeeded
        saved = apps.storage.repositories["shop_data"].saved
        assert len(saved) == 2
        await apps.call(apps.handlers.back_up, BackupRequest())
        async with asyncio.timeout(2 * MINUTE):
            await until(lambda: len(saved), lambda n: n == 3, seconds=None, pause=1)
        await asyncio.sleep(10 * MINUTE)
        assert (apps.disks.running, apps.disks.most_running) == (oldest, 3)

    run()


@simulated
async def test_backup_that_gave_way_resumes_when_a_long_one_ends(apps):
    await start_long_backups(apps, "a", "b", "c")
    await apps.call(apps.handlers.back_up, BackupRequest())
    await asyncio.sleep(MINUTE)
    assert apps.disks.running == ["album_a", "album_b"]
    apps.disks.seconds_of.clear()
    await apps.change_leader()
    await apps.settle()
    repository = apps.storage.repositories["album_c"]
    assert (len(repository.saved), repository.indexings, repository.prunes) == (2, 1, 0)


@simulated
async def test_check_that_gave_way_is_resumed(apps):
    async def verify(_turn, **_):
        await asyncio.sleep(10 * MINUTE)
        checked.append(apps.now())

    checked = []
    await apps.deploy(app_with(*"abcde", on="w1"))
    for volume in "abcde":
        apps.storage.repositories[f"shop_{volume}"].verify = verify
    await apps.schedule(cron="@yearly")
    assert len(checked) == 5


@simulated
async def test_backup_for_an_earlier_deploy_does_not_count_as_begun(apps):
    await apps.deploy(app_with("data"))
    await apps.schedule(cron="* * * * *")
    apps.disks.seconds = HOUR
    for image in ("app:2", "app:3"):
        verdict = await apps.cluster.deploy(app_with("data", image=image), backup_wait=60)
    assert "still waiting for an earlier backup" in verdict.summary


@simulated
async def test_deploy_names_what_its_backup_has_waited_for(apps):
    await start_long_backups(apps, "a")
    project = app_with("a", on="w1", image="app:2")
    verdict = await apps.cluster.deploy(project, "album", backup_wait=60)
    said = "after 60 s, it was still waiting for an earlier backup of volume album_a"
    assert said in verdict.summary
    assert "took more than" not in verdict.summary


@simulated
async def test_memory_of_the_leader_limits_its_checks(apps):
    async def verify(_turn, **_):
        checking.append(checking[-1] + 1)
        with unmeasured():
            await asyncio.sleep(HOUR)
        checking.append(checking[-1] - 1)

    checking, leader = [0], apps.memory.node(apps.manager.operations.me)
    resources = replace(leader.description.resources, memory_bytes=GIGABYTE)
    description = replace(leader.description, resources=resources)
    report = encode(NodeReport(description=description, addr=""))
    await apps.manager.kv.txn((), (Put(keys.describe_key(leader.id).encode(), report),))
    await apps.deploy(app_with("a", "b", on="w1"))
    for volume in "ab":
        apps.storage.repositories[f"shop_{volume}"].verify = verify
    await apps.schedule(cron="@yearly")
    assert checking == [0, 1, 0, 1, 0]
    assert not any(volume.message for volume in backup_status(apps.memory, apps.now()).volumes)


@simulated
async def test_overdue_backup_says_that_it_waits_for_its_turn(apps):
    await start_long_backups(apps, *"abcd")
    await asyncio.sleep(HOUR)
    volumes = backup_status(apps.memory, apps.now(), "album").volumes
    (late,) = {volume.message for volume in volumes if volume.state == "overdue"}
    assert "waits for other backups" in late
