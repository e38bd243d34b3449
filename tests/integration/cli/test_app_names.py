"""How commands find their app, and the services and volumes that users name."""

from argparse import Namespace

import pytest

from shoal.cli.apps.app_selection import current_app, selected_app
from shoal.cli.apps.targets import (
    find_service,
    qualified_name,
    qualified_service,
    service_of,
    volume_name,
)
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from shoal.model.apps.names import service_name
from shoal.model.errors import InvalidArgument, NotFound

LONG = "w" * 70
APPS = {
    "shop": ("web", "db", "api", "a-b", LONG),
    "shop_db": ("postgres",),
    "api": ("server",),
    "my.blog": ("web", "x_y"),
    "gitea": ("db", "gitea"),
    "a-b": ("one", "two"),
}


class Manager:
    """Answers the two requests for apps."""

    async def get(self, path, kind, query=None):
        apps = {
            app: AppStatus(
                name=app,
                services=tuple(
                    ServiceStatus(name=name, id=name, image="", state="") for name in names
                ),
            )
            for app, names in APPS.items()
        }
        name = path.removeprefix("/shoal/v1/apps").lstrip("/")
        if name and name not in apps:
            raise NotFound(f"app {name} not found")
        return apps[name] if name else list(apps.values())


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    for name in ("SHOAL_APP", "COMPOSE_PROJECT_NAME", "COMPOSE_FILE"):
        monkeypatch.delenv(name, raising=False)
    folder = tmp_path / "Shop"
    (folder / "src").mkdir(parents=True)
    (folder / "compose.yaml").write_text("services: {web: {image: '${TAG:?is needed}'}}")
    monkeypatch.chdir(folder)
    return folder


def flag(app=""):
    return Namespace(app_flag=app) if app else Namespace()


def test_flag_wins_over_variable_over_project(folder, monkeypatch):
    monkeypatch.chdir(folder / "src")
    assert current_app(flag()) == "shop"
    (folder / "compose.yaml").write_bytes("name: ${NAME}\r\n".encode("utf-16"))
    (folder / ".env").write_bytes(b"\xef\xbb\xbfNAME=store\r\n")
    assert current_app(flag()) == "store"
    monkeypatch.setenv("SHOAL_APP", "staging\r")
    assert current_app(flag()) == "staging"
    assert current_app(flag("blog")) == "blog"
    monkeypatch.setenv("SHOAL_APP", "../x")
    with pytest.raises(InvalidArgument, match="SHOAL_APP"):
        current_app(flag())


async def test_folder_without_a_project_selects_no_app(folder):
    (folder / "compose.yaml").unlink()
    with pytest.raises(InvalidArgument, match=r"--app or SHOAL_APP \(apps: shop, shop_db"):
        await selected_app(Manager(), flag())
    (folder / "Dockerfile").touch()
    assert await selected_app(Manager(), flag()) == "shop"


async def test_broken_compose_file_matters_only_if_the_folder_is_needed(folder):
    (folder / "compose.yaml").write_text("services: [")
    assert await qualified_name(Manager(), flag(), "shop_web") == "shop/web"
    with pytest.raises(InvalidArgument, match=r"name it with --app: compose\.yaml"):
        await qualified_name(Manager(), flag(), "web")


@pytest.mark.parametrize(
    ("text", "app", "expected"),
    [
        (None, "", "shop"),
        ("web", "", "shop/web"),
        ("web.2", "", "shop/web.2"),
        ("shop/web", "", "shop/web"),
        ("shop_web", "", "shop/web"),
        ("shop_web.2", "", "shop/web.2"),
        ("shop_a.b", "", "shop/a.b"),
        (service_name("shop", LONG), "", f"shop/{LONG}"),
        ("my.blog_x_y", "", "my.blog/x_y"),
        ("shop_db", "", "shop_db"),
        ("api", "", "api"),
        ("shop_db", "shop", "shop/db"),
        ("api", "shop", "shop/api"),
        ("web", "my.blog", "my.blog/web"),
    ],
)
async def test_name_resolves_and_an_app_with_exactly_that_name_wins(text, app, expected):
    assert await qualified_name(Manager(), flag(app), text) == expected


async def test_unknown_or_contradicting_name_is_explained():
    with pytest.raises(NotFound, match="app wbe not found, and app shop has only web, db"):
        await qualified_name(Manager(), flag(), "wbe")
    assert await qualified_name(Manager(), flag(), "gone", may_be_gone=True) == "gone"
    with pytest.raises(InvalidArgument, match="not in app api"):
        await qualified_name(Manager(), flag("api"), "shop/web")


async def test_command_for_services_prefers_the_service_of_the_project():
    for text, expected in (("api", "shop/api"), ("shop_db", "shop_db/postgres")):
        app, service = await find_service(Manager(), flag(), text)
        assert f"{app}/{service.name}" == expected
    with pytest.raises(InvalidArgument, match="specify which service: shop/web, shop/db"):
        await find_service(Manager(), flag(), "shop")
    with pytest.raises(InvalidArgument, match="is a task"):
        await find_service(Manager(), flag(), "web.1")


@pytest.mark.parametrize(
    ("text", "app", "expected"),
    [
        ("gitea", "", "gitea/gitea"),
        ("gitea", "gitea", "gitea/gitea"),
        ("gitea.2", "", "gitea/gitea.2"),
        ("a-b", "", "shop/a-b"),
        ("api", "", "api"),
        ("shop", "", "shop"),
    ],
)
async def test_command_for_one_service_takes_the_service_that_is_named_like_an_app(
    text, app, expected
):
    assert await qualified_service(Manager(), flag(app), text) == expected


async def test_name_of_app_and_service_means_the_service_only_where_an_app_cannot_be_meant():
    app, service = await find_service(Manager(), flag(), "gitea")
    assert (app, service.name) == ("gitea", "gitea")
    assert await qualified_name(Manager(), flag(), "gitea") == "gitea"


def test_services_and_volumes_of_an_app_resolve_without_a_cluster():
    assert {service_of("shop", text) for text in ("web", "shop/web", "shop_web")} == {"web"}
    assert service_of("shop", "shop_web", known={"shop_web"}) == "shop_web"
    known = {"shop_data", "logs", "shop_logs"}
    names = [volume_name(text, "shop", known) for text in ("data", "shop/data", "logs")]
    assert names == ["shop_data", "shop_data", "logs"]
