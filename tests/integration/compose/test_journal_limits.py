"""The journal under parallel clients, large specs, temporary services and older leaders."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.apps.api_views.history import history
from manager.apps.commands.runs import Runs
from manager.apps.commands.version_recorder import VersionRecorder
from manager.apps.history.edits_outside_files import edits_of
from manager.apps.history.versions import next_version, stored_versions
from manager.apps.services.spec_entries import with_container
from manager.cluster_objects.services import ServiceUpdate
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.api.apps.lifecycle import RunRequest
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.apps.version_ledger import AppLedger
from shoal.model.apps.versions import ENGINE_API, AppVersion
from shoal.model.spec.service import ServiceSpec, UpdateConfig
from shoal.model.spec.task import ContainerSpec, TaskSpec
from shoal.model.stack_labels import APP_LABEL
from tests.doubles.simulated_store import Faults
from tests.integration.compose.settings_app import with_app
from tests.integration.compose.test_app_rules import deploy, docker_update, forget_ledger, web
from tests.unit.manager.api import control_loop
from tests.unit.manager.apps.app_cluster import APP, project


def spec_of(name, image="web:1", app=APP, **labels):
    return ServiceSpec(
        name=f"{APP}_{name}",
        labels={APP_LABEL: app, **labels},
        task_template=TaskSpec(container_spec=ContainerSpec(image=image)),
        update_config=UpdateConfig(failure_action="rollback"),
    )


@pytest.mark.slow
@with_app
async def test_parallel_updates_of_one_app_all_succeed_and_form_one_version(app):
    names = [f"s{number}" for number in range(20)]
    await app.cluster.deploy(project(**dict.fromkeys(names, "web:1")))
    recorder = VersionRecorder(app.operations, app.clock)
    app.cluster.manager.etcd.faults = Faults(request=(0.001, 0.001), answer=(0.005, 0.005))

    def update(service):
        spec = with_container(service.spec, image="web:2")
        return recorder.update(service.id, ServiceUpdate(spec=spec, version=service.version))

    async with asyncio.TaskGroup() as clients:
        for name in names:
            clients.create_task(update(app.cluster.service(name)))
    await asyncio.sleep(60)

    assert app.cluster.versions() == {1: "deployed", 2: "deployed"}
    assert len(edits_of(app.cluster.memory, APP)) == len(names)


@pytest.mark.slow
@with_app
async def test_largest_specs_can_be_updated_and_rolled_back(app):
    recorder, padding = VersionRecorder(app.operations, app.clock), "x" * 1_000_000
    for name in ("web", "worker"):  # no version has room for both
        await recorder.create(spec_of(name, padding=padding))
    await asyncio.sleep(60)
    for image in ("web:2", "web:3", "crash"):
        await docker_update(app, "web", image=image)

    assert web(app) == "web:3"


@with_app
async def test_one_off_task_has_no_journal(app):
    await deploy(app, "web:1")
    runs = Runs(app.operations, app.clock, APP)
    await runs.create(RunRequest(service="web", detach=True))
    await asyncio.sleep(5)

    view = app.cluster.memory
    assert (len(view.services()), len(view.all_keyed(SpecJournal))) == (3, 2)


@with_app
async def test_any_label_can_name_an_app(app):
    view, recorder = app.cluster.memory, VersionRecorder(app.operations, app.clock)
    for name in ("/", "a/", "/a", "é ü\n", "a/1", "a"):
        await recorder.create(spec_of("web", app=name))
        await asyncio.sleep(30)
        await docker_update(app, "web", image="crash")
        (journal,) = view.all_keyed(SpecJournal, name)
        assert [entry.outcome for entry in journal.entries] == ["worked", "failed", "worked"]
        await recorder.remove("shop_web")
    await asyncio.sleep(1)

    assert not view.all_keyed(SpecJournal)


@with_app
async def test_hotfix_under_a_leader_without_journals_is_stored_as_working(app):
    app.cluster.deciding.cancel()
    rows = [row for row in control_loop.ROWS if row.name != "spec journals"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(control_loop, "ROWS", rows)
        async with control_loop.control_loop(app.cluster.manager, seed=10):
            await deploy(app, "web:1")
            await docker_update(app, "web", image="web:hotfix")
            intent = await app.deployer.project(
                APP, DeployRequest(document=project(web="web:2"))
            )
            app.cluster.manager.leading.cancel()  # such a leader would write without entries
            await app.deployer.begin(intent, 0)

    view = app.cluster.memory
    assert view.keyed(AppVersion, f"{APP}/2").state == "deployed"
    assert view.keyed(AppLedger, APP).working["shop_web"] == 2, "it rolls back by this"


@with_app
async def test_rollback_request_without_a_spec_keeps_the_hotfix_as_a_version(app):
    await deploy(app, "web:1")
    await docker_update(app, "web", image="web:hotfix")
    service = app.cluster.service("web")
    request = ServiceUpdate(spec=ServiceSpec(), version=service.version, rollback="previous")
    await VersionRecorder(app.operations, app.clock).update(service.id, request)
    await asyncio.sleep(60)
    await app.rollback(2)

    assert web(app) == "web:hotfix"


@with_app
async def test_service_that_leaves_its_app_leaves_its_hotfix_in_the_history(app):
    await deploy(app, "web:1")
    await docker_update(app, "web", image="web:hotfix")
    service = app.cluster.service("web")
    request = ServiceUpdate(spec=replace(service.spec, labels={}), version=service.version)
    await VersionRecorder(app.operations, app.clock).update(service.id, request)
    await asyncio.sleep(60)

    changes = [entry.changes for entry in history(app.cluster.memory, APP)]
    assert changes[1:] == [("web: image",), ("web: removed",)]


@with_app
async def test_what_an_older_manager_stored_of_a_failed_deploy_is_no_hotfix(app):
    for images in (("web:1",), ("web:2",), ("web:3", "crash")):
        await deploy(app, *images)
    view = app.cluster.memory
    left = next_version(view, APP, stored_versions(view, APP), ENGINE_API, app.clock.now())
    await app.cluster.manager.create(left)  # as 0.3 does after a restart
    await forget_ledger(app)
    await app.rollback()
    assert web(app) == "web:2"
    await app.rollback()

    assert web(app) == "web:1"
