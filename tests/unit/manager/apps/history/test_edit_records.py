"""Which edits of an image are hotfixes, and which edits an overtaken deploy forgets."""

import asyncio
from datetime import timedelta
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from manager.apps.commands.editor import Editor
from manager.apps.commands.version_recorder import VersionRecorder
from manager.apps.desired_state.app_records import AppRecords
from manager.apps.desired_state.followed_tags import Fixed, followed_tags
from manager.apps.history.edits_outside_files import edits_of, storing_edits
from manager.apps.history.source_history import app_files
from manager.apps.services.spec_entries import with_container
from manager.cluster_objects.services import ServiceUpdate
from shoal.model.autoscaling.manual import scaled_by_hand
from shoal.model.objects import TaskStatus
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project, simulated
from tests.unit.manager.apps.rollout.test_stored_rollouts import changing_leaders, leave, stored
from tests.unit.manager.apps.test_updates import deploy_files, update


async def docker_writes(shop: AppCluster, spec: ServiceSpec, *, is_stack: bool = False) -> None:
    service = shop.service("web")
    template = replace(spec.task_template, runtime="" if is_stack else "container")
    request = ServiceUpdate(spec=replace(spec, task_template=template), version=service.version)
    await VersionRecorder(shop.manager.operations, shop.manager.clock).update(
        service.id, request
    )
    await asyncio.sleep(30)


def why_fixed(shop: AppCluster) -> Fixed | None:
    return followed_tags(shop.memory, shop.manager.sealer, APP)["shop_web"].fixed


async def edit_image_in_file(shop: AppCluster) -> ServiceSpec:
    """Deploy version 1, and make version 2 in the editor."""
    await deploy_files(shop, project(web="web:1"))
    view = shop.memory
    editor = Editor(
        view, view.services_of_app(APP), APP, app_files(view, shop.manager.sealer, APP)
    )
    source = editor.source()
    intent = editor.edit(replace(source, text=source.text.replace("web:1", "web:2"))).intent
    assert (await shop.roll_out(intent, 0)).succeeded
    assert why_fixed(shop) is None
    return shop.service("web").spec


@simulated
async def test_image_set_after_a_failed_rollback_to_it_is_a_hotfix(shop: AppCluster) -> None:
    edited = await edit_image_in_file(shop)
    shop.release = 2
    assert (await update(shop)).succeeded
    faults = [TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")]
    shop.start_fault = lambda _: faults.pop() if faults else None
    assert not (await shop.rollback(2)).succeeded
    assert shop.service("web").spec != edited
    await docker_writes(shop, edited)
    assert why_fixed(shop) is Fixed.HOTFIX


@simulated
async def test_image_set_after_the_clock_went_back_is_a_hotfix(shop: AppCluster) -> None:
    edited = await edit_image_in_file(shop)
    shop.release, now = 2, shop.manager.clock.now
    await asyncio.sleep(600)
    assert (await update(shop)).succeeded
    with patch.object(shop.manager.clock, "now", lambda: now() - timedelta(seconds=300)):
        await docker_writes(shop, edited)
    assert why_fixed(shop) is Fixed.HOTFIX


@simulated
async def test_image_that_an_older_manager_sets_again_is_a_hotfix(shop: AppCluster) -> None:
    await edit_image_in_file(shop)
    now = shop.manager.clock.now()
    again = tuple(replace(edit, time=now) for edit in edits_of(shop.memory, APP))
    records = AppRecords(shop.manager.operations, shop.manager.clock, APP)
    await records.write(lambda: storing_edits(shop.memory, APP, again, now))
    assert why_fixed(shop) is Fixed.HOTFIX


@pytest.mark.parametrize("follows_failure", [False, True])
@pytest.mark.parametrize("setting", ["variable MODE", "replicas"])
def test_unchanged_deploy_keeps_an_edit_that_a_stack_deploy_restores(
    setting: str, follows_failure: bool
) -> None:
    async def run(shop: AppCluster) -> None:
        document = project(web={"image": "web", "deploy": {"replicas": 1}})
        await shop.deploy(document)
        spec = shop.service("web").spec
        edited = (
            scaled_by_hand(spec, 2)
            if setting == "replicas"
            else with_container(spec, env=("MODE=b",))
        )
        await docker_writes(shop, edited)
        await shop.deploy(document)
        if follows_failure:
            await shop.deploy(project(web="crash"))
        await asyncio.sleep(30)
        shop.manager.leading.cancel()
        await leave(shop, document)
        assert stored(shop).is_running
        assert stored(shop).is_last_version != follows_failure
        await docker_writes(shop, edited, is_stack=True)
        async with changing_leaders(shop, 30):
            await asyncio.sleep(60)
        assert not stored(shop).is_running
        assert [edit.setting for edit in edits_of(shop.memory, APP)] == [setting]

    simulated(run)()
