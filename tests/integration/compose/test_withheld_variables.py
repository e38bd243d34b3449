"""A variable that only admins may read stays so, whatever becomes of its service."""

import asyncio
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

import pytest

from manager.access.app_images import ImageRights
from manager.admission.host_resources import HostResources
from manager.api.apps.editor.compose_files import SourceHandlers
from manager.api.apps.editor.new_apps import NewAppHandlers
from manager.apps.commands.fixes import Fixes
from manager.apps.commands.request_intents import RequestIntents
from manager.apps.files import uses
from manager.apps.files.admin_only_rules import recorded
from manager.apps.services.spec_entries import entry_for, with_container, with_entries
from manager.cluster_objects.plan_context import current_plan
from manager.cluster_objects.services import ServiceUpdate
from manager.cluster_objects.wait_until import wait_until
from manager.daemon import app_controllers
from manager.store.kv import NoSpace, Put
from shoal.common.engine_http.callers import acting_as
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.api.apps.new_apps import NewApp
from shoal.model.api.apps.services import Source
from shoal.model.api.apps.settings import VariablesChange
from shoal.model.apps.settings import withheld_value
from shoal.model.changes import Create, Delete
from shoal.model.errors import ClusterError, InvalidArgument, PermissionDenied
from shoal.model.objects import Service
from tests.controllers import run_controller
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.integration.compose.test_stored_secrets import DEPLOYER
from tests.integration.compose.test_variable_uses import UNLIMITED
from tests.unit.manager.apps.app_cluster import APP
from tests.unit.manager.apps.volumes.test_volume_removal import Nodes, volume

KEY, STAND_IN = "hush-key", withheld_value("VPN")
WEB = "services:\n  web: {image: 'web:1', environment: ['LOG=${LOG:-info}']}\n"
SHOP = f"""{WEB}\
  vpn: {{image: "vpn:1", secrets: [vpn], cap_add: [NET_ADMIN], volumes: ["state:/state"]}}
secrets: {{vpn: {{environment: VPN}}}}
volumes: {{state: {{}}}}
"""
UNPRIVILEGED = SHOP.replace(" cap_add: [NET_ADMIN],", "")
WITHHELD = "only admins may"


@pytest.fixture(autouse=True)
def nodes_without_volumes_or_images(monkeypatch: pytest.MonkeyPatch) -> None:
    """Answer for the nodes, which the checks of a deployer's rights ask."""
    monkeypatch.setattr(HostResources, "_ask_hosts", AsyncMock(return_value=[]))
    monkeypatch.setattr(ImageRights, "check_use", AsyncMock())


def with_entry(entry: str, text: str = SHOP) -> str:
    return text.replace("info}'", f"info}}', '{entry}'")


async def deployed(app: SettingsApp, text: str = SHOP) -> None:
    await app.set(VPN=KEY)
    assert (await app.deploy(text)).succeeded


async def revealed(app: SettingsApp) -> str | None:
    """Return what both kinds of deployers read."""
    values = set()
    for caller in (DEPLOYER, UNLIMITED):
        with acting_as(caller):
            values.add((await app.listed())["VPN"].value)
    (value,) = values
    return value


async def docker_update(app: SettingsApp, name: str, change) -> None:
    service = app.cluster.service(name)
    update = ServiceUpdate(spec=change(service.spec), version=service.version)
    await app.operations.services.update(service.id, update)


async def shoal_rm(app: SettingsApp) -> None:
    await app.cluster.remover.remove()


async def docker_service_rm(app: SettingsApp) -> None:
    await app.operations.services.remove(app.cluster.service("vpn").id)


async def deploy_without_vpn(app: SettingsApp) -> None:
    assert (await app.deploy(WEB, remove_orphans=True)).succeeded


async def as_in_0_4(app: SettingsApp) -> None:
    """Delete the record, which earlier releases do not write."""
    records = [one for one in app.cluster.memory.objects() if "app-withheld/" in one.id]
    await app.cluster.manager.write(*map(Delete, records))


async def ask(app: SettingsApp, handlers, name: str, body=None, /, **parts: str):
    """Call a handler of the dashboard; return its response or its error."""

    async def read_body(_):
        return body

    handler = handlers(app.cluster.manager.backend)
    handler._deployer, handler._ask_agent = app.deployer, app.cluster.answer
    call = SimpleNamespace(
        parts=parts or {"app": APP},
        body=read_body,
        json=lambda value: value,
        text=lambda _: "",
        flag=lambda _: False,
        request=SimpleNamespace(headers={}),
    )
    try:
        return await getattr(handler, name)(call)
    except ClusterError as error:
        return error


@pytest.mark.parametrize("is_of_0_4", [False, True])
@pytest.mark.parametrize("removal", [shoal_rm, docker_service_rm, deploy_without_vpn])
def test_variable_stays_withheld_without_its_service(removal, is_of_0_4):
    @with_app
    async def run(app: SettingsApp) -> None:
        await deployed(app)
        if is_of_0_4:
            await as_in_0_4(app)
        assert await revealed(app) == STAND_IN
        await removal(app)
        assert await revealed(app) == STAND_IN
        await app.set(VPN="hush-new")
        assert await revealed(app) == STAND_IN
        with acting_as(DEPLOYER):
            assert (await app.deploy(WEB.replace(":1", ":2"))).succeeded
            with pytest.raises(PermissionDenied, match=WITHHELD):
                await app.deploy(with_entry("VPN", WEB))
        await app.unset("VPN")
        with acting_as(DEPLOYER):
            await app.set(VPN="mine")
        assert await revealed(app) == "mine"

    run()


@with_app
async def test_variable_stays_withheld_after_a_rollback_to_before_its_service(app):
    await deployed(app, WEB)
    assert await revealed(app) == KEY
    await app.deploy(SHOP)
    assert (await app.rollback(1)).succeeded
    assert await revealed(app) == STAND_IN


@with_app
async def test_docker_update_that_makes_the_service_privileged_stores_the_fact(app):
    await deployed(app, UNPRIVILEGED)
    assert await revealed(app) == KEY
    await docker_update(app, "vpn", lambda s: with_container(s, capability_add=("CAP_BPF",)))
    await asyncio.sleep(60)
    await app.cluster.manager.write(Delete(app.cluster.service("vpn")))  # as 0.4 removes it
    assert await revealed(app) == STAND_IN


@with_app
async def test_removal_with_the_volumes_ends_the_withholding(app):
    await deployed(app)
    await Nodes(app.cluster, volume("shop_state")).remover.remove()
    assert not [one for one in app.cluster.memory.objects() if "app-withheld/" in one.id]


@with_app
async def test_deployer_neither_changes_nor_guesses_a_withheld_variable(app):
    await deployed(app)
    await shoal_rm(app)
    for change in ({"set": {"VPN": KEY}}, {"set": {"VPN": "guess"}}, {"unset": ("VPN",)}):
        with acting_as(DEPLOYER), pytest.raises(PermissionDenied, match=WITHHELD):
            await app.change(VariablesChange(**change))


@with_app
async def test_value_that_still_runs_stays_withheld_after_a_pending_unset(app):
    await deployed(app)
    await app.unset("VPN", no_deploy=True)
    with acting_as(DEPLOYER):
        source = Source(text=with_entry("COPY=${VPN:-}"), name="compose.yaml")
        assert isinstance(await ask(app, SourceHandlers, "preview", source), PermissionDenied)


@pytest.mark.parametrize(
    "give",
    [
        lambda app: app.deploy(with_entry("VPN")),
        lambda app: app.deploy(UNPRIVILEGED),
        lambda app: app.set("web", VPN=KEY),
        lambda app: docker_update(
            app, "web", lambda spec: with_entries(spec, {"VPN": entry_for("VPN", KEY)})
        ),
    ],
)
def test_admin_ends_the_withholding_by_giving_the_variable_away(give):
    @with_app
    async def run(app: SettingsApp) -> None:
        await deployed(app)
        await give(app)
        assert await revealed(app) == KEY
        with acting_as(DEPLOYER):
            assert (await app.set(LOG="debug")).succeeded
        assert await revealed(app) == KEY

    run()


@with_app
async def test_deploy_that_ends_the_withholding_is_a_risky_change(app):
    await deployed(app)
    with pytest.raises(ClusterError, match=r"service web: deployers can read.*VPN"):
        await app.deploy(with_entry("VPN"), confirmed=())
    assert await revealed(app) == STAND_IN


@with_app
async def test_shared_variable_is_rotated_after_a_deployer_s_deploy(app):
    await deployed(app, with_entry("VPN"))
    with acting_as(DEPLOYER):
        await app.deploy(with_entry("VPN").replace("web:1", "web:2"))
    assert (await app.set(VPN="new")).succeeded
    assert (app.env("web")["VPN"], await revealed(app)) == ("new", "new")


@with_app
async def test_deployer_who_knows_the_value_does_not_get_the_next_one(app):
    await deployed(app)
    with acting_as(DEPLOYER):
        await docker_update(app, "web", lambda s: with_entries(s, {"VPN": f"VPN={KEY}"}))
    await app.set(LOG="debug")
    await app.set(VPN="hush-new")
    assert await revealed(app) == STAND_IN


@with_app
async def test_deployer_s_docker_rollback_does_not_get_the_next_value(app):
    await deployed(app, with_entry("VPN"))
    shared = app.cluster.service("web").spec
    await app.deploy(SHOP)
    await app.set(VPN="hush-new")
    with acting_as(DEPLOYER):
        await docker_update(app, "web", lambda _: shared)
    with pytest.raises(PermissionDenied, match="service web would get the variable VPN"):
        await app.set(LOG="debug")
    assert await revealed(app) == STAND_IN


@pytest.mark.parametrize("no_deploy", [False, True])
def test_deployer_s_reference_does_not_catch_a_value_that_is_stored_later(no_deploy):
    @with_app
    async def run(app: SettingsApp) -> None:
        await app.deploy(SHOP, shell={"VPN": "of the shell"})
        with acting_as(DEPLOYER):
            await app.deploy(with_entry("COPY=${VPN:-}", WEB))
        if no_deploy:
            await app.set(VPN=KEY, no_deploy=True)
            assert await revealed(app) == STAND_IN
        with pytest.raises(PermissionDenied, match="service web would get the variable VPN"):
            await app.set(**({"LOG": "debug"} if no_deploy else {"VPN": KEY}))
        assert app.env("web")["COPY"] == ""

    run()


@with_app
async def test_admin_s_rollback_to_a_deployer_s_files_gives_them_no_withheld_value(app):
    with acting_as(DEPLOYER):
        await app.deploy(with_entry("COPY=${VPN:-}", WEB))
    await app.deploy(WEB)
    await deployed(app)
    with pytest.raises(PermissionDenied, match="service web would get the variable VPN"):
        await app.rollback(1)


@with_app
async def test_rollback_of_one_service_gets_no_withheld_value(app):
    with acting_as(DEPLOYER):
        await app.deploy(with_entry("COPY=${VPN:-}", WEB))
    await app.set(VPN=KEY, no_deploy=True)
    await app.deploy(SHOP)
    web = app.cluster.service("web")
    with acting_as(DEPLOYER):
        shown = await ask(app, SourceHandlers, "preview_version", id=web.id, number="1")
    assert isinstance(shown, PermissionDenied)
    with pytest.raises(PermissionDenied, match="VPN"):
        await Fixes(app.operations, app.clock, app.deployer, [web]).roll_back()


@pytest.mark.parametrize("place", ["environment: ['A=${VPN}']", "volumes: ['/${VPN}']"])
def test_dashboard_shows_a_deployer_no_withheld_value(place):
    @with_app
    async def run(app: SettingsApp) -> None:
        await deployed(app, SHOP + "# ${VPN}\nconfigs: {unused: {content: '${VPN}'}}\n")
        text = f"services:\n  web: {{image: 'web:1', {place}}}\n"
        invalid = text.replace("${VPN}", "${NONE:?${VPN}}")
        for edited in (text, invalid):
            with acting_as(DEPLOYER):
                source = Source(text=edited, name="compose.yaml")
                assert "hush" not in repr(await ask(app, SourceHandlers, "preview", source))
        await shoal_rm(app)
        for edited in (text, invalid):
            with acting_as(DEPLOYER):
                shown = await ask(app, NewAppHandlers, "preview", NewApp(text=edited))
            assert isinstance(shown, PermissionDenied) or shown.missing_variables
            assert "hush" not in repr(shown)

    run()


@with_app
async def test_stand_in_in_the_options_of_another_volume_is_not_replaced(app):
    await deployed(app)
    text = WEB.replace("environment", "volumes: ['data:/data'], environment")
    text += "volumes: {data: {driver_opts: {type: none, o: bind, device: './${VPN}'}}}"
    with acting_as(DEPLOYER):
        project = await app.load({"compose.yaml": text})
        request = DeployRequest(document=project.document, variables=project.variables)
        with pytest.raises(PermissionDenied, match=WITHHELD):
            await RequestIntents(app.operations, app.cluster.answer).bind_roots(APP, request)


@with_app
async def test_stored_secret_of_a_removed_privileged_service_is_for_admins(app):
    await app.set_secret(vpn=b"hush")
    await app.deploy(SHOP)
    await shoal_rm(app)
    with acting_as(DEPLOYER), pytest.raises(PermissionDenied, match="secret shop_vpn"):
        await app.deploy(UNPRIVILEGED)
    await app.deploy(UNPRIVILEGED)
    await shoal_rm(app)
    with acting_as(DEPLOYER):
        assert (await app.deploy(UNPRIVILEGED)).succeeded


@with_app
async def test_admin_s_import_of_a_deployer_s_listing_keeps_the_value(app):
    await deployed(app)
    with pytest.raises(InvalidArgument, match="is the stand-in"):
        await app.change(VariablesChange(dotenv=f"VPN={await revealed(app)}"))
    assert app.secrets("vpn") == {"vpn": KEY.encode()}


@pytest.mark.parametrize("is_of_0_4", [False, True])
def test_privileged_service_is_removed_from_a_full_store(is_of_0_4):
    @with_app
    async def run(app: SettingsApp) -> None:
        await deployed(app)
        etcd, memory = app.cluster.manager.etcd, app.cluster.memory
        if is_of_0_4:
            await as_in_0_4(app)
            build = partial(app_controllers.withholding, app.cluster.manager)
            async with asyncio.TaskGroup() as group:
                leading = group.create_task(
                    run_controller("withheld settings", etcd.client(), memory, build)
                )
                await wait_until(memory, lambda: bool(recorded(memory, APP).variables), 60)
                leading.cancel()
        etcd.files.quota = 1
        with pytest.raises(NoSpace):
            await etcd.client().txn((), (Put(b"large", b"x"),))
        await docker_service_rm(app)
        assert await revealed(app) == STAND_IN

    run()


@pytest.mark.parametrize("author", [None, DEPLOYER])
def test_deployer_goes_on_after_an_admin_s_privileges_were_rolled_back(author):
    @with_app
    async def run(app: SettingsApp) -> None:
        await deployed(app, UNPRIVILEGED)
        if author:
            with acting_as(author):
                await app.deploy(UNPRIVILEGED.replace("vpn:1", "vpn:2"))
        assert not (await app.deploy(SHOP.replace("vpn:1", "crash:1"))).succeeded
        with acting_as(DEPLOYER):
            assert (await app.set(LOG="debug")).succeeded
            assert (await app.deploy(UNPRIVILEGED.replace("vpn:1", "vpn:3"))).succeeded
            assert (await app.rollback()).succeeded
        assert app.secrets("vpn") == {"vpn": KEY.encode()}

    run()


@with_app
async def test_automatic_rollback_reveals_no_value_that_came_with_the_privileges(app):
    await deployed(app, UNPRIVILEGED)
    await app.set(VPN="hush", no_deploy=True)
    assert not (await app.deploy(SHOP.replace("vpn:1", "crash:1"))).succeeded
    assert not app.container("vpn").capability_add
    assert await revealed(app) == STAND_IN
    await app.deploy(UNPRIVILEGED)
    assert await revealed(app) == "hush"


@with_app
async def test_write_reads_no_files_if_no_privileged_service_conceals_a_value(app):
    await deployed(app, SHOP.replace(" secrets: [vpn],", ""))
    with patch.object(uses, "_Tracer", wraps=uses._Tracer) as read:
        await docker_service_rm(app)
    read.assert_not_called()


@with_app
async def test_removal_of_a_privileged_owner_does_not_reveal_its_sidecar_s_variable(app):
    sidecar = "  side: {image: side, secrets: [vpn], network_mode: 'service:vpn'}\nsecrets:"
    await deployed(app, SHOP.replace(" secrets: [vpn],", "").replace("secrets:", sidecar))
    await deploy_without_vpn(app)
    assert await revealed(app) == STAND_IN


@with_app
async def test_removal_during_the_check_of_a_write_leaves_no_service(app):
    await deployed(app, WEB)
    removals = [shoal_rm]

    async def slow_admit(changes):
        is_new = any(isinstance(c, Create) and isinstance(c.object, Service) for c in changes)
        if is_new and removals and not current_plan():
            await removals.pop()(app)

    app.cluster.manager.checks.observers.append(slow_admit)
    assert not (await app.deploy(WEB + "  side: {image: side, network_mode: host}")).succeeded
    await asyncio.sleep(60)
    assert not removals
    assert not app.cluster.memory.services_of_app(APP)
