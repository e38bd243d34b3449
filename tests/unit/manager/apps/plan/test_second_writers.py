"""A database gets no second server on its files without consent, also in a first deploy."""

import asyncio
from typing import Any

from shoal.model.volumes.locations import VolumeReport
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.plan.test_risks import database, mount
from tests.unit.manager.apps.volumes.test_external_volumes import report

FILES = "/var/lib/mysql"
SHARE = {"type": "nfs", "o": "addr=nas,rw", "device": ":/shop"}


def server(source: str = "data", **more: Any) -> dict[str, Any]:
    return {"image": "shop/sql", "volumes": [mount(source, FILES)], **more}


def with_volume(options: dict[str, str] | None = None, **services: Any) -> dict[str, Any]:
    return project(**services) | {"volumes": {"data": {"driver_opts": options or {}}}}


def on(node: str) -> dict[str, Any]:
    return {"placement": {"constraints": [f"node.hostname=={node}"]}}


async def refusal(shop: AppCluster, document: dict[str, Any], **options: Any) -> str:
    await asyncio.sleep(1)  # a new leader writes by itself
    before = shop.memory.revision
    (risk,) = await shop.unconfirmed_risks(document, confirmed=(), **options)
    assert (risk.kind, shop.memory.revision) == ("volume-shared", before)
    return risk.message


@simulated
async def test_first_deploy_of_a_database_with_several_tasks_needs_consent(shop) -> None:
    two, everywhere = {"replicas": 2}, {"mode": "global"}
    for service, expected in (
        (server(deploy=two), "2 replicas will write to volume shop_data"),
        (server("/srv/db", deploy=two), "2 replicas will write to host path /srv/db"),
        (server(**{"x-shoal-scale": {"max": 4}}), "4 replicas will write"),
        (server(deploy=everywhere), "each node will have its own volume shop_data"),
        (server(**{"x-shoal-overlap": True}), "x-shoal-overlap"),
        ({"image": "redis:7", "volumes": [mount()], "deploy": two}, "2 replicas will write"),
    ):
        assert expected in await refusal(shop, with_volume(db=service))
    await shop.deploy(with_volume(db=server(deploy=two)))
    assert not await shop.risks(with_volume(db=server(deploy=two, user="7")))


@simulated
async def test_first_deploy_without_a_second_server_needs_no_consent(shop) -> None:
    members = {"deploy": {"mode": "global"}, "hostname": "{{.Node.Hostname}}"}
    for document in (
        database(deploy={"replicas": 2}),  # such as uploads
        with_volume(db=server(deploy={"mode": "global", **on("w1")})),
        with_volume(db=server(**members)),
        with_volume(db=server(), chown=server(command=["chown", "-R", "999", FILES])),
        with_volume(db=server(), backup=server(image="xtrabackup")),
        with_volume(db1=server(deploy=on("m1")), db2=server(deploy=on("w1"))),
        project(db=server(deploy={"replicas": 2}))
        | {"volumes": {"data": {"name": "db{{.Task.Slot}}"}}},
    ):
        assert not await shop.risks(document)


@simulated
async def test_service_with_data_needs_consent_to_become_global(shop) -> None:
    await shop.deploy(database())
    assert "each node will" in await refusal(shop, database(deploy={"mode": "global"}))
    assert not await shop.risks(database(deploy={"mode": "global", **on("w1")}))


@simulated
async def test_new_service_needs_consent_to_put_two_replicas_on_data_of_one(shop) -> None:
    await shop.deploy(database())
    renamed = database(key="store", deploy={"replicas": 2})
    assert "2 replicas will write" in await refusal(shop, renamed, remove_orphans=True)
    workers = database()
    workers["services"]["worker"] = renamed["services"]["store"] | {"image": "worker"}
    assert not await shop.risks(workers)


@simulated
async def test_second_server_of_the_app_on_a_databases_files_needs_consent(shop) -> None:
    await shop.deploy(with_volume(db=server()))
    copied = with_volume(db=server(), test=server(command=["--port=3307"]))
    assert "which service shop_db" in await refusal(shop, copied)
    await shop.deploy(copied)
    assert not await shop.risks(copied, force_recreate=True)


@simulated
async def test_staging_copy_on_the_files_of_production_needs_consent(shop) -> None:
    shop.node_files.put("/srv/db", "w1")
    bound = {"type": "none", "o": "bind", "device": "/srv/db/"}
    await shop.deploy(project(db=server("/srv/db")), app="old")
    await shop.deploy(database() | {"volumes": {"data": {"driver_opts": SHARE}}}, app="nas")
    for document, writer in (
        (project(db=server("/srv/db")), "old_db"),
        (with_volume(bound, store=server()), "old_db"),
        (database() | {"volumes": {"data": {"driver_opts": SHARE}}}, "nas_db"),
    ):
        message = await refusal(shop, document)
        assert f"which service {writer} outside this app" in message
        assert "addr=" not in message


@simulated
async def test_apps_share_other_host_paths_and_shares_without_consent(shop) -> None:
    media = {"image": "any", "volumes": [mount("/srv/media")]}
    await shop.deploy(project(player=media, db=server("/srv/db", deploy=on("w1"))), app="old")
    await shop.deploy(with_volume(SHARE, db=server()), app="nas")
    for document in (
        project(downloader=media),
        project(db=server("/srv/other")),
        with_volume(SHARE | {"o": "addr=other"}, db=server()),
        project(db=server("/srv/db", deploy=on("m2"))),
    ):
        assert not await shop.risks(document)


@simulated
async def test_external_volumes_on_one_share_are_compared(shop) -> None:
    def on_external(name: str, **more: Any) -> dict[str, Any]:
        volume = {"external": True, "name": name}
        return project(db=server(**more)) | {"volumes": {"data": volume}}

    shop.volume_options = {"live": SHARE, "copy": SHARE, "own": SHARE | {"device": ":/test"}}
    volumes = VolumeReport(other=tuple(shop.volume_options))
    await report(shop, **{node.hostname: volumes for node in shop.memory.nodes()})
    await shop.deploy(on_external("live", deploy=on("w1")), app="old")
    for document in (on_external("copy", deploy=on("m2")), with_volume(SHARE, db=server())):
        assert "which service old_db outside this app" in await refusal(shop, document)
    assert not await shop.risks(on_external("own"))
    live = shop.volume_options.pop("live")  # its node no longer answers
    for document in (on_external("own"), with_volume(SHARE, db=server())):
        assert "the nodes with these volumes respond: live" in await refusal(shop, document)
    assert not await shop.risks(with_volume({}, db=server()))
    shop.volume_options["live"] = live
    await shop.deploy(on_external("copy"))
    more = on_external("copy", user="7")
    more["services"]["web"] = {"image": "web", "volumes": [mount("/srv/uploads")]}
    assert not await shop.risks(more)
