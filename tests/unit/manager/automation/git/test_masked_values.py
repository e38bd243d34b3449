"""Stored values do not reach viewers or alerts through the text of a failure."""

import asyncio

import msgspec
from msgspec.structs import replace

from manager.automation.git.logs import stored_lines
from shoal.model.git.jobs import Failed
from tests.doubles.git_jobs import person
from tests.unit.manager.automation.git.git_cluster import GitCluster, with_git

VIEWER = person("vera", "viewer")
DOWNLOAD = "cannot build web: https://maps.test/?key={}: status 404"


async def set_key(cluster: GitCluster, value: str, app: str = "shop") -> None:
    await cluster.send("POST", f"{app}/variables", {"Set": {"KEY": value}})


async def stored_and_shown(cluster: GitCluster, app: str = "shop") -> str:
    log = stored_lines(cluster.memory, cluster.manager.sealer, app)
    shown = (await cluster.status(caller=VIEWER), await cluster.problems(), log)
    return msgspec.json.encode(shown).decode()


@with_git
async def test_build_failure_names_the_variable_instead_of_its_value(cluster: GitCluster):
    await set_key(cluster, "paid for/key")
    cluster.git.build_failure = Failed(message=DOWNLOAD.format("paid%20for%2Fkey"))
    await cluster.add()
    assert (await cluster.result(30)).message == DOWNLOAD.format("${KEY}")
    assert "paid" not in await stored_and_shown(cluster)


@with_git
async def test_value_that_is_replaced_during_the_build_is_masked(cluster: GitCluster):
    await set_key(cluster, "paid-for-key")
    cluster.git.build_seconds = 60
    cluster.git.build_failure = Failed(message=DOWNLOAD.format("paid-for-key"))
    await cluster.add()
    await asyncio.sleep(30)
    await set_key(cluster, "another-key")
    await asyncio.sleep(35)
    assert "key=${KEY}" in (shown := await stored_and_shown(cluster))
    assert "paid" not in shown


@with_git
async def test_review_app_masks_the_shared_values_before_it_has_copies(cluster: GitCluster):
    await set_key(cluster, "paid-for-key", "shop:review")
    cluster.push("v2", "fix")
    cluster.git.build_failure = Failed(message=DOWNLOAD.format("paid-for-key"))
    await cluster.add(Review=["*"], ReviewDomain="review.example.com")
    await asyncio.sleep(60)
    (review,) = (await cluster.status()).reviews
    assert review.message == DOWNLOAD.format("${KEY}")


@with_git
async def test_job_log_is_masked_when_it_is_stored(cluster: GitCluster):
    await set_key(cluster, "paid-for-key")
    run = cluster.git.run

    async def printing(job):
        async for event in run(job):
            lines = (replace(line, text=f"{line.text} paid-for-key") for line in event.lines)
            yield replace(event, lines=tuple(lines))

    cluster.manager.outside.run_git_job = printing
    cluster.elect()
    await cluster.add()
    await asyncio.sleep(30)
    assert "${KEY}" in (shown := await stored_and_shown(cluster))
    assert "paid" not in shown
