"""Links on the network `bridge`, and the steps that refusals of networks advise."""

import asyncio
from collections.abc import Mapping
from typing import Any

import pytest
from msgspec.structs import replace

from manager.apps.commands.deployer import Deployer
from manager.apps.commands.editor import Editor
from manager.store.codec import encode
from manager.store.tables import tables_of
from shoal.common.compose.without_folder import KeptReader
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.api.apps.deploys import DeployRequest, RollbackRequest
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.errors import InvalidArgument
from shoal.model.ids import NodeID
from shoal.model.sidecars import owner_names
from shoal.model.spec.network import NetworkSpec
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated

DEPLOYER = Caller(kind=CallerKind.PERSON, name="ci", role="deployer")
BRIDGE = {"image": "web", "network_mode": "bridge"}


def networks_of(shop: AppCluster, name: str) -> list[Any]:
    attachments = shop.service(name).spec.task_template.networks
    return [shop.memory.network(attachment.target).spec for attachment in attachments]


def on_network(subnet: str = "", **settings: Any) -> dict[str, Any]:
    ipam = {"ipam": {"config": [{"subnet": subnet}]}} if subnet else {}
    return project(web="web") | {"networks": {"default": {**ipam, **settings}}}


async def refusal(shop: AppCluster, document: dict[str, Any]) -> str:
    with pytest.raises(InvalidArgument) as raised:
        await shop.deploy(document)
    return str(raised.value)


@simulated
async def test_linked_services_on_the_bridge_share_a_network(shop: AppCluster) -> None:
    document = project(web=BRIDGE | {"links": ["db:sql"]}, db=BRIDGE, other=BRIDGE)
    assert (await shop.deploy(document)).succeeded
    assert networks_of(shop, "web") == networks_of(shop, "db") != []
    assert (networks_of(shop, "other"), "link" in shop.notices) == ([], False)
    assert not (await shop.deploy(document)).changed


@simulated
async def test_running_services_on_the_bridge_get_a_warning(shop: AppCluster) -> None:
    await shop.deploy(project(web=BRIDGE, db=BRIDGE))
    running = shop.running("web"), shop.running("db")
    await shop.deploy(project(web=BRIDGE | {"links": ["db:sql"]}, db=BRIDGE))
    assert (shop.running("web"), shop.running("db")) == running
    assert "warning: service web: its link to db does not resolve" in shop.notices
    assert "Remove network_mode from both" in shop.notices
    await shop.deploy(project(web={"image": "web", "links": ["db:sql"]}, db="web"))
    assert networks_of(shop, "web") == networks_of(shop, "db") != []


@simulated
async def test_network_becomes_internal_under_the_advised_name(shop: AppCluster) -> None:
    await shop.deploy(on_network())
    assert "`name: shop_default-2`" in await refusal(shop, on_network(internal=True))
    assert (await shop.deploy(on_network(internal=True, name="shop_default-2"))).succeeded
    assert networks_of(shop, "web")[0].internal

    await asyncio.sleep(30)
    assert "`docker network rm shop_default`" in await refusal(shop, on_network("10.9.0.0/24"))
    await shop.manager.operations.networks.remove("shop_default")
    assert (await shop.deploy(on_network("10.9.0.0/24"))).succeeded


@simulated
async def test_network_gets_an_overlapping_subnet_after_the_apps_removal(
    shop: AppCluster,
) -> None:
    await shop.deploy(on_network("10.9.0.0/24"))
    text = await refusal(shop, on_network("10.9.0.0/23"))
    assert "another name and subnet" in text
    assert "run `shoal rm shop`" in text
    await shop.remover.remove()
    assert (await shop.deploy(on_network("10.9.0.0/23"))).succeeded


@simulated
async def test_network_that_another_app_uses_is_not_advised_away(shop: AppCluster) -> None:
    await shop.deploy(on_network("10.9.0.0/24"))
    await shop.deploy(on_network(name="shop_default", external=True), "blog")
    text = await refusal(shop, on_network("10.9.0.0/23"))
    assert "others use it too" in text
    assert "shoal rm" not in text


@simulated
async def test_ipv6_only_network_deploys_with_both_versions(shop: AppCluster) -> None:
    dual = {"subnet": "fd00:9::/64", "enable_ipv6": True}
    assert "remove this key" in await refusal(shop, on_network(**dual, enable_ipv4=False))
    assert (await shop.deploy(on_network(**dual))).succeeded
    (task,) = map(shop.memory.task, shop.running("web"))
    assert {":" in address for address in task.networks[0].addresses} == {False, True}


@simulated
async def test_container_of_another_project_is_joined_from_that_project(
    shop: AppCluster,
) -> None:
    vpn = {"image": "web", "container_name": "gluetun"}
    client = {"image": "web", "network_mode": "container:gluetun"}
    await shop.deploy(project(vpn=vpn), "tunnel")
    text = await refusal(shop, project(client=client))
    assert "move this service to the project of that container" in text
    assert (await shop.deploy(project(vpn=vpn, client=client), "tunnel")).succeeded
    assert list(owner_names(shop.memory.service_named("tunnel_client").spec)) == ["tunnel_vpn"]


@simulated
async def test_linked_service_keeps_its_network_without_the_profile(shop: AppCluster) -> None:
    both = project(db=BRIDGE, tool=BRIDGE | {"links": ["db"]})
    await shop.deploy(both)
    assert not (await shop.deploy(project(db=BRIDGE), inactive_services=("tool",))).changed
    assert not (await shop.deploy(both)).changed
    assert "does not resolve" not in shop.notices


def with_local_network(shop: AppCluster, name: str) -> Deployer:
    """Return a deployer for a cluster in which w1 has a bridge network of its own."""

    async def answer(node: NodeID, path: str, headers: Mapping[str, str]) -> tuple[int, bytes]:
        if path != "/networks":
            return await shop.answer(node, path, headers)
        network = {"Name": name, "Scope": "local", "Driver": "bridge"}
        return 200, encode([network] if shop.memory.node(node).name == "w1" else [])

    return Deployer(shop.manager.operations, shop.manager.clock, answer)


@simulated
async def test_deployer_is_sent_to_an_admin_for_a_nodes_network(shop: AppCluster) -> None:
    deployer = with_local_network(shop, "proxy")
    request = DeployRequest(document=on_network(name="proxy", external=True))
    with acting_as(DEPLOYER), pytest.raises(InvalidArgument, match="Ask an admin") as raised:
        await deployer.dry_run(await deployer.project("shop", request))
    assert "w1" not in str(raised.value)
    assert "`shoal deploy --dry-run`" in str(raised.value)
    with pytest.raises(InvalidArgument, match="On w1, run `docker network rm proxy`"):
        await deployer.dry_run(await deployer.project("shop", request))


@simulated
async def test_rollback_explains_a_nodes_network(shop: AppCluster) -> None:
    networks = shop.manager.operations.networks
    await networks.create(NetworkSpec(name="proxy", driver="overlay"))
    await shop.deploy(on_network(name="proxy", external=True))
    await shop.deploy(on_network())
    await asyncio.sleep(30)
    await networks.remove("proxy")
    deployer = with_local_network(shop, "proxy")
    with pytest.raises(InvalidArgument, match="On w1, run `docker network rm proxy`"):
        await deployer.dry_run(await deployer.version("shop", RollbackRequest(version=1)))


@simulated
async def test_editor_keeps_the_bridge_in_the_file(shop: AppCluster) -> None:
    text = (
        "services:\n"
        "  web: {image: one, network_mode: bridge}\n"
        "  api: {image: one, network_mode: bridge, links: [db]}\n"
        "  db: {image: db, network_mode: bridge}\n"
    )
    written = WrittenProject(directory="/p", merged=("c.yaml",), texts={"c.yaml": text})
    await shop.deploy(KeptReader(written).document(), written=written)
    networks = [shop.service(key).spec.task_template.networks for key in ("web", "api")]
    view = tables_of(shop.memory.objects())
    editor = Editor(view, view.services_of_app("shop"), "shop", written)
    assert (editor.source().text, editor.source().notices) == (text, ())

    edit = editor.edit(replace(editor.source(), text=text.replace("one", "two")))
    await shop.roll_out(edit.intent, 0)
    assert shop.images()["web"].startswith("two")
    assert [shop.service(key).spec.task_template.networks for key in ("web", "api")] == networks
