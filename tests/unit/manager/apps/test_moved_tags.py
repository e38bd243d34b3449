"""An app with data keeps its public images, and no CI job succeeds with old code."""

from typing import Any

import pytest

from manager.apps.commands.removal import AppRemover
from manager.apps.history.removed_images import KEPT_APPS
from manager.apps.volumes.volume_removal import VolumeNodes
from manager.store.kv import NoSpace, Put
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.api.hosts import Inventory
from shoal.model.apps.records import Commit, ProjectOrigin
from shoal.model.apps.updates import RemovedImages
from shoal.model.errors import InvalidArgument, Unavailable
from shoal.model.formats.registry_auth import RegistryAuth
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project, simulated
from tests.unit.manager.apps.test_updates import contents, update

AUTH = "acme/auth"
DATA = [{"type": "volume", "source": "data", "target": "/data"}]
STOP = "acme/auth:latest has moved.* service auth.*--pull.*pull_policy: always.*: missing"


def app(greeting: str = "hello", **services: Any) -> dict[str, Any]:
    """`auth` has no volume, but would migrate the data of `db`, an official image."""
    given = {
        "db": {"image": "db", "volumes": DATA},
        "auth": AUTH,
        "web": {"image": "web:1", "environment": {"GREETING": greeting}},
    }
    return project(**given | services) | {"volumes": {"data": {}}}


async def with_moved_tags(shop: AppCluster, document: Any = None, **options: Any) -> None:
    shop.moved = {"db": "old", AUTH: "old"}
    await shop.deploy(document or app(), **options)
    shop.moved = {"db": "new", AUTH: "new"}


@simulated
async def test_edit_of_one_service_keeps_the_other_images_and_names_them(shop) -> None:
    shop.platforms = [{"architecture": "amd64", "os": "linux"}]
    await with_moved_tags(shop)
    tasks = shop.running("db"), shop.running("auth")
    assert (await shop.deploy(app("hi"), confirmed=())).changed
    assert (shop.running("db"), shop.running("auth")) == tasks
    for tag, key in (("db", "db"), (AUTH, "auth")):
        assert f"warning: the tag {tag}:latest has moved" in shop.notices
        assert f"`shoal update shop/{key}`" in shop.notices
    await update(shop, "auth")
    assert contents(shop, "db", "auth") == ["old", "new"]


@simulated
async def test_edit_of_the_service_itself_keeps_its_image(shop: AppCluster) -> None:
    await with_moved_tags(shop)
    await shop.deploy(app(auth={"image": f"docker.io/{AUTH}:latest", "user": "7"}))
    assert contents(shop, "auth") == ["old"]


@simulated
async def test_app_without_data_follows_its_tags(shop: AppCluster) -> None:
    await with_moved_tags(shop, app(db="db"))
    await shop.deploy(app(db="db"), confirmed=())
    assert contents(shop, "db", "auth") == ["new", "new"]


@pytest.mark.parametrize(
    "options",
    [{}, {"force_recreate": True}, {"confirmed": ("image-changed",)}, {"services": ("auth",)}],
    ids=str,
)
def test_deploy_stops_if_a_moved_tag_is_its_only_change(options) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await with_moved_tags(shop)
        versions, tasks = shop.versions(), shop.running("auth")
        for command in (shop.plan, shop.deploy):
            with pytest.raises(InvalidArgument, match=STOP) as raised:
                await command(app(), **options)
            assert "db:latest" not in str(raised.value)
        assert (shop.versions(), shop.running("auth")) == (versions, tasks)

    run()


@pytest.mark.parametrize(
    ("policy", "pull", "expected"),
    [
        ({}, True, ["new", "new"]),
        ({"pull_policy": "always"}, False, ["old", "new"]),
        ({"pull_policy": "missing"}, False, ["old", "old"]),
        ({"pull_policy": "missing"}, True, ["new", "old"]),
    ],
    ids=str,
)
def test_each_way_that_the_stop_names_works_without_consent(policy, pull, expected) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await with_moved_tags(shop)
        done = await shop.deploy(app(auth={"image": AUTH, **policy}), pull=pull, confirmed=())
        assert done.succeeded
        assert contents(shop, "db", "auth") == expected
        assert f"{AUTH}:latest has moved" not in shop.notices

    run()


@simulated
async def test_official_image_stops_no_deploy(shop: AppCluster) -> None:
    await with_moved_tags(shop, app(auth="auth"))
    shop.private = {"db"}  # as behind a proxy that wants a login
    assert not (await shop.deploy(app(auth="auth"), confirmed=())).changed
    assert "db:latest has moved" in shop.notices


@simulated
async def test_build_or_scale_is_a_change_that_no_moved_tag_holds_up(shop) -> None:
    built = {"image": "mine", "build": {"context": "/src"}}
    await with_moved_tags(shop, app(web=built), images={"web": "mine"})
    assert (await shop.plan(app(web=built), unbuilt=("web",)))["auth"].action == "keep"
    with pytest.raises(InvalidArgument, match=STOP):  # the build has given the same image
        await shop.deploy(app(web=built), images={"web": "mine"})
    shop.moved["mine"] = "rebuilt"
    await shop.deploy(app(web=built), images={"web": "mine"})
    await shop.deploy(app(web=built | {"deploy": {"replicas": 2}}), images={"web": "mine"})
    assert contents(shop, "web", "auth") == ["rebuilt", "old"]


@pytest.mark.parametrize("sign", ["private", "local", "login"])
def test_own_image_follows_its_tag(sign: str) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        login = RegistryAuth(username="Acme" if sign == "login" else "me", password="p")
        await with_moved_tags(shop)
        shop.private = {AUTH} if sign == "private" else set()
        shop.local = {AUTH} if sign == "local" else set()
        await shop.deploy(app(), credentials={"docker.io": login}, confirmed=())
        assert contents(shop, "db", "auth") == ["old", "new"]

    run()


@pytest.mark.parametrize("is_limited", [False, True])
def test_login_or_rate_limit_makes_no_public_image_private(is_limited: bool) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await with_moved_tags(shop)
        shop.limits_anonymous = is_limited
        logins = {"docker.io": RegistryAuth(username="ac", password="p")}
        await shop.deploy(app("hi"), credentials=logins)
        assert contents(shop, "db", "auth") == ["old", "old"]

    run()


@pytest.mark.parametrize(
    ("image", "repository", "commit", "stops"),
    [
        (AUTH, "github.com/acme/shop/deploy", "b", True),
        ("registry.lan/shop-auth", "git.lan/me/shop", "b", True),
        (AUTH, "github.com/acme/shop", "a", False),  # an edit in a clone of upstream
        (AUTH, "github.com/me/auth", "b", False),
        ("registry.lan/auth", "", "b", False),
    ],
)
def test_new_commit_with_another_change_stops_for_its_repositorys_image(
    image, repository, commit, stops
) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        origin = ProjectOrigin(directory="/ci", repository=repository)
        shop.moved = {image: "old"}
        await shop.deploy(app(auth=image), origin=origin, commit=Commit(id="a"))
        shop.moved = {image: "new"}
        deploy = shop.deploy(app("hi", auth=image), origin=origin, commit=Commit(id=commit))
        if stops:
            with pytest.raises(InvalidArgument, match="--pull"):
                await deploy
        else:
            assert (await deploy).changed
        assert contents(shop, "auth") == ["old"]

    run()


@pytest.mark.parametrize("db", [{"image": "db", "volumes": DATA}, "db"], ids=["data", "none"])
def test_failed_lookup_stops_a_deploy_that_is_meant_to_bring_the_image(db) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await with_moved_tags(shop, app(db=db))
        shop.release = None
        with pytest.raises(InvalidArgument, match="cannot tell whether acme/auth:latest has"):
            await shop.deploy(app(db=db))
        with pytest.raises(InvalidArgument, match="cannot tell whether db:latest has"):
            await shop.deploy(app("hi", db=db), pull=True)
        assert (await shop.deploy(app("hi", db=db))).changed
        kept = {"image": AUTH, "pull_policy": "missing"}
        assert (await shop.deploy(app("hi", db=db, auth=kept))).succeeded

    run()


@pytest.mark.parametrize("policy", [{}, {"pull_policy": "missing"}], ids=str)
def test_added_or_renamed_service_gets_the_apps_image_of_its_tag(policy) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await with_moved_tags(shop)
        renamed = app(login={"image": AUTH, **policy}, other="acme/auth:2")
        del renamed["services"]["auth"]
        await shop.deploy(renamed, remove_orphans=True)
        assert contents(shop, "login", "other") == ["old", "new"]

    run()


@simulated
async def test_services_with_one_tag_follow_it_together(shop: AppCluster) -> None:
    document = app(worker={"image": f"{AUTH}:latest", "pull_policy": "always"})
    await with_moved_tags(shop, document)
    await shop.deploy(document)
    assert contents(shop, "db", "auth", "worker") == ["old", "new", "new"]


@simulated
async def test_edited_image_line_gets_the_present_image(shop: AppCluster) -> None:
    pinned = f"{AUTH}:latest@sha256:{'a' * 64}"
    await with_moved_tags(shop, app(auth=pinned))
    await shop.deploy(app(db={"image": "db:2", "volumes": DATA}))
    assert contents(shop, "db", "auth") == ["new", "new"]


@simulated
async def test_app_that_was_removed_without_its_data_returns_with_its_images(shop) -> None:
    await with_moved_tags(shop)
    await shop.remover.remove()
    with pytest.raises(InvalidArgument, match=STOP):
        await shop.deploy(app())
    await shop.deploy(app(auth={"image": AUTH, "pull_policy": "missing"}))
    assert contents(shop, "db", "auth") == ["old", "old"]
    await update(shop, "db")
    await shop.remover.remove()
    shop.moved = {"db": "newest", AUTH: "newest"}
    await shop.deploy(app(auth={"image": AUTH, "pull_policy": "always"}))
    assert contents(shop, "db", "auth") == ["new", "newest"]


@pytest.mark.parametrize("had_data", [False, True])
def test_removal_that_leaves_no_data_leaves_no_images(had_data: bool) -> None:
    async def no_volumes() -> Inventory:
        return Inventory(items=())

    @simulated
    async def run(shop: AppCluster) -> None:
        await with_moved_tags(shop, app() if had_data else app(db="db"))
        nodes = VolumeNodes(no_volumes, pytest.fail) if had_data else None
        await AppRemover(shop.manager.operations, shop.manager.clock, APP, nodes).remove()
        await shop.deploy(app())
        assert contents(shop, "db", "auth") == ["new", "new"]

    run()


@simulated
async def test_full_store_does_not_prevent_removing_services_and_configs(
    shop: AppCluster,
) -> None:
    web = {"image": "web:1", "configs": [{"source": "large"}]}
    await shop.deploy(app(web=web) | {"configs": {"large": {"content": "text"}}})
    assert list(shop.memory.configs())
    shop.manager.etcd.files.quota = 1
    with pytest.raises(NoSpace):
        await shop.manager.etcd.client().txn((), (Put(b"large", b"x"),))
    with pytest.raises(Unavailable, match="store is full"):  # the network's removal needs room
        await shop.remover.remove()
    assert not shop.memory.services_of_app(APP)
    assert not list(shop.memory.configs())


@simulated
async def test_images_of_the_oldest_removed_app_are_forgotten(shop: AppCluster) -> None:
    for number in range(KEPT_APPS):
        await shop.manager.create(RemovedImages(id=RemovedImages.id_for(f"old{number}")))
    await shop.deploy(app())
    await shop.remover.remove()
    assert len(shop.memory.all_keyed(RemovedImages)) == KEPT_APPS
    assert shop.memory.keyed(RemovedImages, APP)


@simulated
async def test_scale_and_rollback_follow_no_tag(shop: AppCluster) -> None:
    await with_moved_tags(shop)
    await shop.deploy(app("hi"))
    await shop.scale(ScaleRequest(replicas={"auth": 2}))
    assert (await shop.rollback()).changed
    assert contents(shop, "db", "auth") == ["old", "old"]
