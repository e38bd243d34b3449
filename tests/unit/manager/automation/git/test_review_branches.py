"""Branches get review apps, and lose them only when a listing shows that they are gone."""

import asyncio

import pytest

from manager.automation.git.branches import Poll
from manager.automation.git.status import existing_source, source_status
from manager.automation.review_apps.claims import MAX_LIMIT, ending
from manager.state import pauses
from manager.state.view import reviews_of
from shoal.model.changes import Delete
from shoal.model.errors import NotFound
from shoal.model.git.jobs import Branches, DateCommits, Failed
from shoal.model.git.reviews import LIFETIME, ReviewApp, review_app_name
from shoal.model.git.sources import GitBranch, GitLog
from tests.unit.manager.apps.app_cluster import project
from tests.unit.manager.automation.git.git_cluster import GitCluster, with_git

REVIEWS = {"Review": ["*"], "ReviewDomain": "review.test"}


async def states(cluster: GitCluster, seconds: float = 100) -> dict[str, str]:
    await asyncio.sleep(seconds)
    return {review.branch: review.state for review in (await cluster.status()).reviews}


def lasting(cluster: GitCluster) -> set[str]:
    return {r.name for r in reviews_of(cluster.memory, "shop") if not r.is_ending}


@with_git
async def test_two_deploys_run_at_once_and_production_first(cluster: GitCluster) -> None:
    names = ("a/A_b", "a/a-b", "a/größe", "a" * 200)
    for name in names:
        cluster.push("v2", name)
    await cluster.add(**REVIEWS)
    for _ in range(40):
        assert cluster.git.building <= 2
        await asyncio.sleep(1)
    assert await states(cluster) == dict.fromkeys(names, "deployed")
    assert [bool(work.review) for work in cluster.git.deploys] == [False, *[True] * 4]
    assert lasting(cluster) == set(names)
    assert not cluster.tokens


@with_git
async def test_name_of_a_review_app_leads_to_its_source(cluster: GitCluster) -> None:
    cluster.push("v2", "a")
    (review,) = (await cluster.add(**REVIEWS)).reviews
    with pytest.raises(NotFound, match="`shoal git logs shop --branch=a`"):
        existing_source(cluster.memory, review.app)


@with_git
async def test_review_app_ends_only_with_a_successful_listing(cluster: GitCluster) -> None:
    cluster.push("v2", "a")
    await cluster.add(**REVIEWS)
    await asyncio.sleep(30)
    del cluster.git.heads["a"]
    cluster.git.failure = Failed(message="no such repository", is_denied=True)
    cluster.elect()
    assert await states(cluster, 1000) == {"a": "deployed"}
    cluster.git.failure = None
    assert await states(cluster, 300) == {}  # the polls have slowed down
    assert not lasting(cluster)
    assert [len(cluster.memory.all_keyed(kind)) for kind in (GitBranch, GitLog)] == [1, 1]


@with_git
async def test_branch_beyond_the_limit_waits_for_a_place(cluster: GitCluster) -> None:
    for name in ("a", "b", "-x"):
        cluster.push("v2", name)
    await cluster.add(**REVIEWS, ReviewLimit=1)
    assert await states(cluster) == {"a": "deployed", "b": "waiting", "-x": "waiting"}
    assert "limit" in (await cluster.status()).reviews[-1].message
    del cluster.git.heads["a"]
    assert await states(cluster) == {"b": "deployed", "-x": "waiting"}
    assert lasting(cluster) == {"b"}


@with_git
async def test_existing_app_is_not_adopted(cluster: GitCluster) -> None:
    await cluster.shop.deploy(project(web="mine"), review_app_name("shop", "a"))
    cluster.push("v2", "a")
    await cluster.add(**REVIEWS)
    assert await states(cluster) == {"a": "waiting"}


@with_git
async def test_removed_review_app_returns_only_by_sync(cluster: GitCluster) -> None:
    cluster.git.build_seconds = 50
    cluster.push("v2", "a")
    await cluster.add(**REVIEWS)
    (review,) = cluster.memory.all_keyed(ReviewApp)
    await cluster.manager.write(ending(review, cluster.manager.clock.now()))
    await cluster.manager.write(Delete(cluster.memory.find(review.id)))
    cluster.push("v3", "a")
    assert await states(cluster, 200) == {"a": "skipped"}
    assert not lasting(cluster)
    await cluster.sync(Branch="a")
    assert await states(cluster) == {"a": "deployed"}


@with_git
async def test_review_apps_of_a_removed_source_expire(cluster: GitCluster) -> None:
    cluster.push("v2", "a")
    await cluster.add(**REVIEWS)
    removed = await cluster.source("DELETE", "shop/git")
    assert "1 review app will be removed with all data" in removed.notices[0]
    (review,) = cluster.memory.all_keyed(ReviewApp)
    assert review.expires == cluster.manager.clock.now() + LIFETIME
    await asyncio.sleep(1)
    assert not cluster.tokens
    assert not cluster.git.building


@with_git
async def test_sync_gives_a_live_review_app_newer_values(cluster: GitCluster) -> None:
    cluster.push("v2", "a")
    await cluster.add(**REVIEWS)
    assert await states(cluster) == {"a": "deployed"}
    await cluster.sync(Branch="a")
    await asyncio.sleep(30)
    assert len(cluster.git.deploys) == 2
    await cluster.send("POST", "shop:review/variables", {"Set": {"KEY": "test"}})
    await cluster.sync(Branch="a")
    await asyncio.sleep(30)
    assert [work.known_inputs for work in cluster.git.deploys[2:]] == [""]


@with_git
async def test_branch_that_is_about_to_get_its_review_app_is_queued(cluster) -> None:
    await cluster.add(**REVIEWS)
    source, now = existing_source(cluster.memory, "shop"), cluster.manager.clock.now()
    poll = Poll(now, Branches({**cluster.git.heads, "new": "0" * 40}))
    (review,) = source_status(cluster.memory, source, poll, now, is_viewer=False).reviews
    assert review.state == "queued"


@with_git
async def test_restore_gives_review_apps_a_new_expiry(cluster: GitCluster) -> None:
    await cluster.send("POST", "shop/reviews", {"Name": "pr-1"})
    later = cluster.manager.clock.now() + 2 * LIFETIME
    await cluster.manager.write(*pauses.pause(cluster.memory, later))
    assert [r.expires for r in reviews_of(cluster.memory, "shop")] == [later + LIFETIME]


@pytest.mark.parametrize("cause", ["pattern", "repository", "emptied"])
def test_review_app_of_a_branch_that_nobody_deleted_only_expires(cause: str) -> None:
    async def test(cluster: GitCluster) -> None:
        cluster.push("v2", "b")
        await cluster.add(**REVIEWS, ReviewLimit=1)
        assert await states(cluster) == {"b": "deployed"}
        heads = dict(cluster.git.heads)
        if cause == "pattern":
            changed = await cluster.add(Review=["fix/*"], Path="other")
            assert "review app of b will be removed with its data at" in changed.notices[0]
        elif cause == "repository":
            del cluster.git.heads["b"]
            await cluster.add(URL="git@git.test:fork/shop.git")
        else:
            cluster.git.heads.clear()
        assert await states(cluster) == {}
        (review,) = cluster.memory.all_keyed(ReviewApp)
        assert (review.is_ending, bool(review.expires)) == (False, True)
        cluster.git.heads = heads
        cluster.push("v2", "a")
        await cluster.add(**REVIEWS)
        assert await states(cluster) == {"b": "unchanged", "a": "waiting"}
        expiries = {app.id: app.expires for app in cluster.memory.all_keyed(ReviewApp)}
        assert expiries[review.id] is None

    with_git(test)()


def push_days_ago(cluster: GitCluster, **days: int) -> None:
    now = int(cluster.manager.clock.now().timestamp())
    for name, age in days.items():
        cluster.git.times[cluster.push("v2", name)] = now - age * 86_400


@with_git
async def test_newest_branches_get_the_review_apps(cluster: GitCluster) -> None:
    push_days_ago(cluster, a=9, b=1, c=5, d=-(10**9))
    await cluster.add()
    await cluster.add(**REVIEWS, ReviewLimit=2)
    await asyncio.sleep(300)
    assert lasting(cluster) == {"b", "d"}
    assert sum(isinstance(job.work, DateCommits) for job in cluster.git.jobs) == 1


@with_git
async def test_old_branches_get_scarce_places_only_by_push_or_sync(cluster) -> None:
    push_days_ago(cluster, a=100, b=200, c=300, d=15, staging=400)
    await cluster.add(Review=["?", "staging"], ReviewDomain="review.test", ReviewLimit=4)
    assert "sync shop --branch=c" in (await cluster.status()).reviews[-1].message
    cluster.elect()
    await asyncio.sleep(100)
    assert lasting(cluster) == {"staging"}
    push_days_ago(cluster, b=50, z=0)
    await cluster.sync(Branch="c")
    assert lasting(cluster) == {"staging", "b", "c", "z"}


@with_git
async def test_branches_without_times_get_review_apps(cluster: GitCluster) -> None:
    push_days_ago(cluster, a=100, b=200)
    cluster.git.date_failure = Failed(message="no shallow fetches")
    await cluster.add(**REVIEWS, ReviewLimit=1)
    assert lasting(cluster) == {"a"}


@pytest.mark.slow
@with_git
async def test_pattern_changes_with_the_most_review_apps(cluster: GitCluster) -> None:
    cluster.git.build_seconds, cluster.git.build_failure = 0, Failed(message="no")
    for number in range(MAX_LIMIT):
        cluster.push("v2", str(number))
    await cluster.add(**REVIEWS, ReviewLimit=MAX_LIMIT)
    await asyncio.sleep(30)
    await cluster.add(Review=[])
    assert sum(bool(r.expires) for r in reviews_of(cluster.memory, "shop")) == MAX_LIMIT
