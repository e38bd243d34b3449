"""A rollout that a host, a registry or the store has failed is no verdict on its commit."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from shoal.model.problems import store_usage
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from tests.unit.manager.apps import app_cluster
from tests.unit.manager.apps.canary_cluster import web
from tests.unit.manager.automation.git.git_cluster import GitCluster, deployed, with_git

UNREACHED = Why.NO_IMAGE_FOR_NOW("v2", "registry r.test does not respond").text
MISSING = Why.NO_IMAGE_BECAUSE("v2", "manifest unknown").text


def fail_pulls(patch: pytest.MonkeyPatch, error: str) -> None:
    """Without an error, the pull of the image `v2` never ends."""
    state = TaskState.REJECTED if error else TaskState.PREPARING
    patch.setitem(app_cluster._LIVES, "v2", ((0, state),))
    patch.setitem(app_cluster._ERRORS, TaskState.REJECTED, error)


async def first_result(cluster: GitCluster, service: Any = "v2") -> str:
    cluster.push(service)
    await cluster.wake()
    while (head := await cluster.result(5)).state in ("queued", "deploying"):
        continue
    return head.state


@pytest.mark.parametrize("service", [str, web], ids=["update", "canary"])
@pytest.mark.parametrize("error", [UNREACHED, ""], ids=["unreached", "endless"])
def test_commit_is_deployed_once_its_pull_works(
    error: str, service: Callable[[str], Any]
) -> None:
    async def test(cluster: GitCluster) -> None:
        cluster.push(service("v1"))
        await deployed(cluster)
        with pytest.MonkeyPatch.context() as patch:
            fail_pulls(patch, error)
            assert await first_result(cluster, service("v2")) == "retrying"
        assert (await cluster.result(120)).state == "deployed"
        assert cluster.shop.images()["web"] == "v2"

    with_git(test)()


@with_git
async def test_commit_is_deployed_once_the_store_has_room(cluster: GitCluster) -> None:
    await deployed(cluster)
    large = {**app_cluster.after("v2", "db"), "environment": {"A": "x" * 9999}}
    cluster.git.push(lambda: {"Document": app_cluster.project(db="slow", web=large)})
    await cluster.wake()
    await asyncio.sleep(20)
    assert 2 in cluster.shop.versions()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(store_usage, "DATA_LIMIT", 0)
        while (head := await cluster.result(5)).state == "deploying":
            continue
    assert (head.state, cluster.shop.versions()[2]) == ("retrying", "failed"), head.message
    assert (await cluster.result(120)).state == "deployed"


@with_git
async def test_image_that_does_not_exist_fails_the_commit(cluster: GitCluster) -> None:
    await deployed(cluster)
    with pytest.MonkeyPatch.context() as patch:
        fail_pulls(patch, MISSING)
        assert await first_result(cluster) == "failed"


@pytest.mark.parametrize("command", ["deploy", "sync"])
def test_user_can_overrule_or_hasten_the_retry(command: str) -> None:
    async def test(cluster: GitCluster) -> None:
        await deployed(cluster)
        with pytest.MonkeyPatch.context() as patch:
            fail_pulls(patch, UNREACHED)
            assert await first_result(cluster) == "retrying"
        if command == "sync":
            await cluster.sync()
        else:
            await cluster.shop.deploy(app_cluster.project(web="by-hand"))
        await cluster.result(120)
        assert cluster.shop.images() == {"web": "v2" if command == "sync" else "by-hand"}
        assert len(cluster.git.deploys) == 2 + (command == "sync")

    with_git(test)()
