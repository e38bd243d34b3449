"""In a file, a change from 0 replicas adds a service, and a change to 0 drops it."""

import pytest

from shoal.model.api.apps.lifecycle import ScaleRequest
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.integration.compose.test_second_day import compose
from tests.unit.manager.apps.rollout.visited_app import Visitors, announced


def colors(used: str, web: str = "", backend: str = "image: slow") -> str:
    def of(color: str) -> str:
        return f"{backend}, deploy: {{replicas: {int(color == used)}}}"

    web = f"environment: {{NEEDS: 'http://{used}/'}}, {web}"
    return compose(web=web, blue=of("blue"), green=of("green"))


def replicas(app: SettingsApp) -> list[int]:
    """Count the tasks that run, and are not stopping."""
    shop = app.cluster
    tasks = (map(shop.memory.task, shop.running(color)) for color in ("blue", "green"))
    return [sum(task.wanted for task in own) for own in tasks]


def cut_off(visitors: Visitors) -> set[str]:
    return {failure for failure in visitors.failures if "cannot reach" in failure}


@pytest.mark.parametrize("web", ["", "depends_on: [blue, green]"])
def test_swap_and_its_rollbacks_lose_no_request(web: str):
    async def test(app: SettingsApp) -> None:
        await app.deploy(colors("blue", web))
        visitors = Visitors(app.cluster)
        assert (await app.deploy(colors("green", web))).succeeded
        assert replicas(app) == [0, 1]
        for expected in ([1, 0], [0, 1]):
            assert (await app.rollback()).succeeded
            assert replicas(app) == expected
        assert not cut_off(visitors)

    with_app(test)()


@with_app
async def test_backend_stays_for_a_client_that_fails(app: SettingsApp):
    await app.deploy(colors("blue"))
    visitors = Visitors(app.cluster)
    assert not (await app.deploy(colors("green", "image: crash"))).succeeded
    assert replicas(app) == [1, 1]
    assert "service blue keeps its replicas" in app.notices
    assert (await app.rollback()).succeeded
    assert (replicas(app), cut_off(visitors)) == ([1, 0], set())


@with_app
async def test_rollback_of_a_failed_deploy_brings_a_dropped_service_back(app: SettingsApp):
    await app.deploy(compose(web="", blue=""))
    assert not (await app.deploy(compose(web="image: crash", blue="scale: 0"))).succeeded
    assert not app.cluster.running("blue")
    assert (await app.rollback()).succeeded
    assert len(app.cluster.running("blue")) == 1


@with_app
async def test_two_writers_of_a_volume_get_an_announced_gap(app: SettingsApp):
    backend, volumes = "image: slow, volumes: ['data:/data']", "volumes: {data: {}}"
    await app.deploy(colors("blue", backend=backend) + volumes)
    assert (await app.deploy(colors("green", backend=backend) + volumes)).succeeded
    [gap] = announced(app)
    assert "scaled to 0 before the new version runs, because green takes over" in gap


@with_app
async def test_change_to_zero_alone_is_a_release(app: SettingsApp):
    await app.deploy(compose(blue="scale: 2", green=""))
    await app.deploy(compose(blue="scale: 0", green=""))
    assert (await app.rollback()).succeeded
    assert replicas(app) == [2, 1]


@with_app
async def test_rollback_keeps_a_scale_by_hand(app: SettingsApp):
    await app.deploy(colors("blue"))
    await app.deploy(colors("blue", "image: v2"))
    await app.cluster.scale(ScaleRequest(replicas={"blue": 0, "green": 2}))
    assert (await app.rollback()).succeeded
    assert replicas(app) == [0, 2]


@with_app
async def test_rollback_keeps_the_replicas_of_a_stored_variable(app: SettingsApp):
    await app.set(no_deploy=True, N="0")
    await app.deploy(compose(blue="scale: '${N}'", green=""))
    await app.deploy(compose(blue="scale: '${N}'", green="image: v2"))
    await app.set(N="1")
    assert (await app.rollback(1)).succeeded
    assert replicas(app) == [1, 1]
