"""Deploys of projects that bind-mount paths from the project folder."""

from typing import Any

import pytest
from msgspec.structs import replace

from manager.apps.volumes.bind_mounts import Images
from shoal.model.api.apps.deploys import DeployRequest, Plan
from shoal.model.apps.consent import needs_consent
from shoal.model.apps.files.bind_records import AppBinds
from shoal.model.apps.files.project_binds import MAX_KEPT_UNTRACKED_BYTES, PathKind, SeedState
from shoal.model.apps.files.sent_files import EditReport, FileNames
from shoal.model.apps.records import ProjectOrigin
from shoal.model.errors import InvalidArgument
from shoal.model.volumes.locations import NodeVolumes, VolumeReport
from tests.unit.manager.api.manager_api import WORKER
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.bind_project import BindProject, Local, binding

DATA = project(db=binding("./data:/data"))
FILE = Local(kind=PathKind.FILE)


def actions(plan: Plan) -> dict[str, tuple[str, ...]]:
    services = (change for change in plan.changes if change.kind == "service")
    return {change.name: (change.action, *change.fields) for change in services}


@simulated
async def test_each_kind_of_bind_becomes_a_mount_with_one_notice(shop: AppCluster) -> None:
    app = BindProject(shop)
    app.folder = {"./site": Local("site"), "./acme.json": FILE}
    document = project(
        web=binding("./site:/site:ro", "./acme.json:/acme.json", "./a.conf:/a.conf:ro"),
        db=binding("./data:/data"),
        backup=binding("./data/dumps:/dumps:ro", "./none:/none:ro"),
    )
    files = {"./a.conf": b"a"}
    lines = (await app.plan(document, files=files)).notices
    await app.deploy(document, files=files)
    assert app.sources("web") == {"/site": "image:ro", "/acme.json": "shop_acme.json/acme.json"}
    assert app.sources("db") == {"/data": "shop_data"}
    assert app.sources("backup") == {"/dumps": "shop_data/dumps:ro", "/none": "image:ro"}
    assert len(lines) == 6
    assert shop.notices.splitlines() == list(lines)
    for expected in (
        "web: ./site becomes part of the version, read-only (2 files, 1",
        "web: ./a.conf becomes config shop_a.conf-",
        "db: ./data becomes volume shop_data; it starts empty",
        "backup: ./data/dumps becomes part of volume shop_data",
        "backup: ./none does not exist",
    ):
        assert expected in shop.notices
    uploads = app.uploads
    assert not (await app.deploy(document, files=files)).changed
    assert (shop.notices, app.uploads) == ("", uploads)
    assert len((await app.plan(document, files=files)).notices) == 6


@simulated
async def test_changed_files_update_the_service_and_roll_back(shop: AppCluster) -> None:
    app, document = BindProject(shop), project(web=binding("./site:/s:ro", "./conf:/c"))
    app.folder = {"./site": Local("1"), "./conf": Local("a")}
    await app.deploy(document)
    first = app.mounts("web")
    assert actions(await app.plan(document)) == {"web": ("keep",)}
    app.folder = {"./site": Local("2"), "./conf": Local("b")}
    assert actions(await app.plan(document)) == {"web": ("update", "files")}
    await app.deploy(document)
    await shop.rollback()
    assert app.mounts("web") == first
    assert "files in shop_conf go back" in shop.notices
    assert "leaves volumes alone" not in shop.notices


@simulated
async def test_untracked_files_warn_once_and_never_overwrite_data(shop: AppCluster) -> None:
    app = BindProject(shop)
    app.folder = {"./data": Local(untracked="laptop", size=5_000_000)}
    (risk,) = (await app.plan(DATA)).risks
    assert risk.kind == "untracked-files"
    assert "2 files, 5" in risk.message
    await app.deploy(DATA, confirmed=(risk.message,))
    seeded = app.mounts("db")
    assert not (await app.plan(DATA)).risks
    app.folder = {"./data": Local(untracked="newer")}
    stale = await app.request(DATA, upload=True)
    app.write_to("shop_data")
    with pytest.raises(InvalidArgument, match="deploy again"):
        await app.send(stale)
    assert not (await app.deploy(DATA)).changed
    app.folder = {}
    assert not (await app.deploy(DATA)).changed
    assert app.mounts("db") == seeded


@simulated
async def test_deleting_or_replacing_untracked_files_is_a_risk(shop: AppCluster) -> None:
    app = BindProject(shop)
    app.folder = {"./data": Local(untracked="uploads")}
    await app.deploy(DATA)
    for folder, expected in (
        ({"./data": Local(untracked="other")}, "replace those of an earlier deploy"),
        ({"./data": Local()}, "files that the folder lacks are deleted"),
        ({}, "files that the folder lacks are deleted"),
    ):
        app.folder = folder
        (risk,) = (await app.plan(DATA)).risks
        assert expected in risk.message
    await shop.remover.remove()
    assert (await app.plan(DATA)).risks
    await app.deploy(DATA)
    assert not (await app.plan(DATA)).risks


@simulated
async def test_clone_with_other_untracked_files_needs_consent_to_delete(
    shop: AppCluster,
) -> None:
    app, laptop, clone = BindProject(shop), *(ProjectOrigin(directory=d) for d in ("/a", "/b"))
    app.folder = {"./data": Local(untracked="photos", size=MAX_KEPT_UNTRACKED_BYTES + 1)}
    await app.deploy(DATA, origin=laptop)
    app.states["shop_data"] = replace(app.states["shop_data"], untracked=("a.jpg", "b.jpg"))
    missing = FileNames(first=("a.jpg",), count=1)
    for origin, has_others, stops in (
        (clone, True, True),
        (laptop, False, True),
        (laptop, True, False),
    ):
        report = EditReport(missing=missing, has_others=has_others)
        app.folder = {"./data": Local(untracked="other", report=report)}
        risks = (await app.plan(DATA, origin=origin)).risks
        (risk,) = (risk for risk in risks if risk.kind == "untracked-files")
        assert needs_consent(risk) == ("deletes ./data/a.jpg" in risk.message) == stops
    app.folder = {"./data": Local(report=EditReport(missing=missing))}
    assert not (await app.plan(DATA, origin=laptop)).risks  # the node keeps large data


@simulated
async def test_read_only_path_that_the_folder_lacks_needs_consent_once(
    shop: AppCluster,
) -> None:
    app, document = BindProject(shop), project(web=binding("./certs:/c:ro", "./a.conf:/a:ro"))
    app.folder = {"./certs": Local("certificates")}
    await app.deploy(document, files={"./a.conf": b"a"}, confirmed=())
    app.folder = {}
    risks = (await app.plan(document)).risks
    assert [needs_consent(risk) for risk in risks] == [True, True]
    assert all("does not exist in this folder" in risk.message for risk in risks)
    await app.deploy(document, confirmed=("untracked-files",))
    assert not (await app.plan(document)).risks


@simulated
async def test_clone_without_untracked_read_only_files_needs_consent(shop: AppCluster) -> None:
    app, document = BindProject(shop), project(web=binding("./certs:/c:ro"))
    laptop, clone = (ProjectOrigin(directory=directory) for directory in ("/a", "/b"))
    app.folder = {"./certs": Local("with key", not_in_git=("key",))}
    await app.deploy(document, origin=laptop)

    async def stops(origin: ProjectOrigin, *own: str) -> list[str]:
        report = EditReport(missing=FileNames(first=("key",), count=1))
        app.folder = {"./certs": Local("without", report=report, not_in_git=own)}
        risks = (await app.plan(document, origin=origin)).risks
        return [risk.message for risk in risks if needs_consent(risk)]

    assert not await stops(laptop)
    assert not await stops(clone, "built anew")
    (message,) = await stops(clone)
    assert "would lose ./certs/key" in message
    await app.deploy(document, origin=clone, confirmed=("untracked-files",))
    assert not (await app.roots(document))["./certs"].untracked


@simulated
async def test_volume_on_unreachable_node_counts_as_written(shop: AppCluster) -> None:
    app = BindProject(shop)
    app.folder = {"./data": Local(untracked="first")}
    await app.deploy(DATA)
    state, app.states["shop_data"] = app.states["shop_data"], None
    app.folder = {"./data": Local(untracked="second")}
    assert (await app.roots(DATA))["./data"].is_written
    assert not (await app.deploy(DATA)).changed
    assert "did not report whether the app has written" in shop.notices
    request = await app.request(DATA, upload=True)
    app.states["shop_data"] = state
    assert not (await app.send(request)).changed
    await shop.remover.remove()
    app.states["shop_data"] = None
    with pytest.raises(InvalidArgument, match="cannot check it for data"):
        await app.plan(DATA)


@simulated
async def test_file_images_missing_from_nodes_are_uploaded_again(shop: AppCluster) -> None:
    app, document = BindProject(shop), project(web=binding("./site:/s:ro", "./data:/data"))
    big = Local(untracked="dump", size=MAX_KEPT_UNTRACKED_BYTES + 1)
    app.folder = {"./site": Local("site"), "./data": big}
    await app.deploy(document)
    app.images.remove(Images.of(app.mounts("web")["/data"]).untracked)
    assert not (await app.deploy(document)).changed
    assert app.uploads == 3
    stale = await app.request(document, upload=True)
    app.images.remove(app.mounts("web")["/s"].source)
    app.states["shop_data"] = SeedState()
    with pytest.raises(InvalidArgument, match=r"does not have the files of \./data, \./site"):
        await app.send(stale)
    assert (await app.plan(document)).risks
    assert (await app.deploy(document)).changed
    assert app.uploads == 5


@simulated
async def test_rollback_does_not_need_deleted_data_images(shop: AppCluster) -> None:
    app = BindProject(shop)
    for text in "12":
        app.folder = {"./data": Local(text, f"dump {text}", size=MAX_KEPT_UNTRACKED_BYTES + 1)}
        await app.deploy(DATA)
    second = Images.of(app.mounts("db")["/data"])
    await shop.rollback()
    restored = Images.of(app.mounts("db")["/data"])
    assert restored.untracked == second.untracked
    assert restored.tracked != second.tracked


@simulated
async def test_nested_bind_keeps_its_volume_when_parent_is_bound(shop: AppCluster) -> None:
    app = BindProject(shop)
    await app.deploy(project(db=binding("./data/db:/db")))
    document = project(db=binding("./data/db:/db"), web=binding("./data:/d", ".:/src:ro"))
    roots = await app.roots(document)
    assert {path: root.excluded for path, root in roots.items()} == {
        ".": ("data",),
        "./data": ("db",),
        "./data/db": (),
    }
    await app.deploy(document)
    assert app.sources("db") == {"/db": "shop_data-db"}
    assert app.sources("web") == {
        "/d": "shop_data",
        "/d/db": "shop_data-db",
        "/src": "image:ro",
        "/src/data": "shop_data:ro",
        "/src/data/db": "shop_data-db:ro",
    }


@simulated
async def test_path_keeps_its_volume_after_removal_of_the_app(shop: AppCluster) -> None:
    app = BindProject(shop)
    await app.deploy(project(db=binding("./data:/d", "data:/x")) | {"volumes": {"data": {}}})
    volume = app.sources("db")["/d"]
    app.write_to(volume)
    assert volume in (await shop.remover.remove()).kept_volumes
    document = project(db=binding("./data/db:/d"))
    assert not (await app.plan(document)).risks
    await app.deploy(document)
    assert app.sources("db") == {"/d": f"{volume}/db"}


@simulated
async def test_declared_volume_cannot_silently_reuse_bind_volume(shop: AppCluster) -> None:
    app, volumes = BindProject(shop), {"volumes": {"data": {"driver": "local"}}}
    await app.deploy(DATA)
    app.write_to("shop_data")
    with pytest.raises(InvalidArgument, match=r"volumes.data: .* holds the data of \./data"):
        await app.plan(project(db=binding("./data:/data", "data:/other")) | volumes)
    assert not (await app.plan(project(db=binding("data:/data")) | volumes)).risks
    (risk,) = (await app.plan(project(cache=binding("data:/c:ro")) | volumes)).risks
    assert "holds the data that the app wrote to ./data" in risk.message


@simulated
async def test_volume_from_a_backup_is_used_after_a_warning(shop: AppCluster) -> None:
    app = BindProject(shop)
    report = VolumeReport(local=("shop_data",))
    await shop.manager.create(
        NodeVolumes(
            id=NodeVolumes.id_for(WORKER), created_at=shop.manager.clock.now(), report=report
        )
    )
    app.write_to("shop_data")
    app.folder = {"./data": Local(untracked="laptop")}
    (risk,) = (await app.plan(DATA)).risks
    assert "volume shop_data, which exists on w1 with other data" in risk.message
    await app.deploy(DATA)
    assert not Images.of(app.mounts("db")["/data"]).untracked
    assert not (await app.plan(DATA)).risks


@simulated
async def test_removed_app_without_volumes_leaves_no_record(shop: AppCluster) -> None:
    await BindProject(shop).deploy(project(web=binding("./site:/site:ro")))
    assert shop.memory.all_keyed(AppBinds)
    await shop.remover.remove()
    assert not shop.memory.all_keyed(AppBinds)


@simulated
async def test_other_apps_volume_is_not_used(shop: AppCluster) -> None:
    await BindProject(shop, "shop_a").deploy(project(db=binding("./b:/b")))
    (root,) = (await BindProject(shop).roots(project(db=binding("./a_b:/b")))).values()
    assert root.volume.startswith("shop_a_b-")


@simulated
async def test_read_only_bind_drops_volume_unless_app_wrote_to_it(shop: AppCluster) -> None:
    app = BindProject(shop)
    app.folder = {"./a": FILE, "./b": FILE}
    await app.deploy(project(web=binding("./a:/a", "./b:/b")))
    app.write_to("shop_b")
    document, files = project(web=binding("./a:/a:ro", "./b:/b:ro")), {"./a": b"a", "./b": b"b"}
    assert not (await app.plan(document, files=files)).risks
    await app.send(DeployRequest(document=document, files=files))
    assert app.sources("web") == {"/b": "shop_b/b:ro"}
    assert "./b stays volume shop_b" in shop.notices


@simulated
async def test_reader_keeps_the_volume_of_a_service_in_an_inactive_profile(
    shop: AppCluster,
) -> None:
    app, web = BindProject(shop), binding("./certs:/certs:ro")
    await app.deploy(project(web=web, certbot=binding("./certs:/certs")))
    assert not (await app.deploy(project(web=web), inactive_services=("certbot",))).changed


@simulated
async def test_takeover_from_stack_warns_about_new_file_source(shop: AppCluster) -> None:
    app = BindProject(shop)
    await app.deploy(project(db=binding("/srv/shop/data:/data")))
    (risk,) = (await app.plan(DATA)).risks
    assert "to volume shop_data. That gets its files from the project's folder" in risk.message


@simulated
async def test_written_file_bind_cannot_become_a_directory(shop: AppCluster) -> None:
    app = BindProject(shop)
    app.folder = {"./data": FILE}
    await app.deploy(DATA)
    app.write_to("shop_data")
    app.folder = {}
    assert not (await app.deploy(DATA)).changed
    app.folder = {"./data": Local()}
    with pytest.raises(InvalidArgument, match="is a directory, but volume shop_data has it as"):
        await app.plan(DATA)


@simulated
async def test_new_files_also_update_unselected_services_sharing_the_bind(
    shop: AppCluster,
) -> None:
    app = BindProject(shop)
    shared = binding("./conf:/conf")
    document = project(web=shared, worker=shared, other=binding("./other:/other:ro"))
    app.folder = {"./conf": Local("1")}
    await app.deploy(document)
    app.folder = {"./conf": Local("2")}
    assert list(await app.roots(document, services=("web",))) == ["./conf"]
    before = app.mounts("worker")
    await app.deploy(document, services=("web",))
    assert before != app.mounts("worker") == app.mounts("web")
    assert "worker restarts too" in shop.notices
    assert not (await app.deploy(document)).changed


@simulated
async def test_notice_lists_files_that_the_app_modified(shop: AppCluster) -> None:
    app = BindProject(shop)
    app.folder = {"./data": Local("1")}
    await app.deploy(DATA)
    app.write_to(
        "shop_data", changed=("a",), changed_count=3, left_out=("a",), left_out_count=1
    )
    app.folder = {"./data": Local("2")}
    assert (await app.plan(DATA)).notices[-1].endswith(": a and 2 more")
    await app.deploy(DATA)
    assert shop.notices.endswith("to keep what the app wrote: a")


@simulated
async def test_volumes_from_and_bound_devices_share_the_paths_volume(shop: AppCluster) -> None:
    app = BindProject(shop)
    options = {"type": "none", "o": "bind", "device": "./data"}
    document = project(
        db=binding("./data:/data"),
        copy={"image": "web", "volumes_from": ["db:ro"]},
        web=binding("store:/store"),
    )
    await app.deploy(document | {"volumes": {"store": {"driver_opts": options}}})
    assert app.sources("copy") == {"/data": "shop_data:ro"}
    assert app.sources("web") == {"/store": "shop_data"}


@simulated
async def test_absolute_path_in_project_is_uploaded_if_no_node_has_it(shop: AppCluster) -> None:
    app, origin = BindProject(shop), ProjectOrigin(directory="/home/me/shop")
    app.on_hosts = {"/home/me/shop/logs"}
    paths = ("shop/conf:/conf:ro", "shop/data:/data", "shop/logs:/logs", "shop2:/other")
    document = project(web=binding(*(f"/home/me/{path}" for path in paths)))
    await app.deploy(document, origin=origin)
    assert app.sources("web") == {
        "/conf": "image:ro",
        "/data": "shop_data",
        "/logs": "/home/me/shop/logs",
        "/other": "/home/me/shop2",
    }
    app.on_hosts = {"/home/me/shop/conf", "/home/me/shop/data"}
    assert not (await app.deploy(document, origin=origin)).changed


@simulated
async def test_invalid_bind_requests_are_rejected(shop: AppCluster) -> None:
    app = BindProject(shop)
    with pytest.raises(InvalidArgument, match=r"\./data: .* deploy with `shoal deploy`"):
        await shop.deploy(DATA)
    strict: dict[str, Any] = binding("./data:/data")
    strict["volumes"][0]["bind"] = {"create_host_path": False}
    with pytest.raises(InvalidArgument, match=r"\./data does not exist"):
        await app.plan(project(db=strict))
    app.folder = {"./data": Local()}
    request = await app.request(DATA, upload=True)
    local = request.binds["./data"]
    assert local.tracked is not None
    foreign = replace(local, tracked=replace(local.tracked, image="alpine"))
    with pytest.raises(InvalidArgument, match="invalid digest or image"):
        await app.send(replace(request, binds={"./data": foreign}))


@simulated
async def test_unreachable_node_does_not_block_a_read_only_bind(shop: AppCluster) -> None:
    app = BindProject(shop)
    app.silent = {WORKER}
    assert (await app.deploy(project(web=binding("./site:/site:ro")))).succeeded


@simulated
async def test_untracked_single_file_gets_read_only_advice(shop: AppCluster) -> None:
    app = BindProject(shop)
    app.folder = {"./site.conf": Local(untracked="text", kind=PathKind.FILE)}
    (risk,) = (await app.plan(project(web=binding("./site.conf:/site.conf")))).risks
    assert "Git does not track ./site.conf (1" in risk.message
    assert "mount it with :ro" in risk.message


@simulated
async def test_git_add_of_an_unchanged_file_neither_warns_nor_restarts(
    shop: AppCluster,
) -> None:
    app, document = BindProject(shop), project(web=binding("./Caddyfile:/Caddyfile"))
    app.folder = {"./Caddyfile": Local("no file", "sites", PathKind.FILE)}
    await app.deploy(document)
    app.folder = {"./Caddyfile": Local("sites", "", PathKind.FILE)}
    assert not (await app.plan(document)).risks
    assert not (await app.deploy(document)).changed
    app.folder = {"./Caddyfile": Local("more sites", "", PathKind.FILE)}
    assert not (await app.plan(document)).risks
    assert (await app.deploy(document)).changed
