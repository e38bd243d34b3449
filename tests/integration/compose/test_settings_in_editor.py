"""The editor and its previews: they show no stored value, and an edit loses none."""

import pytest
from msgspec.structs import replace

from manager.apps.commands.editor import Editor
from manager.apps.commands.editor_settings import editor_settings
from manager.apps.files.admin_only_stand_ins import Withheld
from manager.apps.history.source_history import app_files
from manager.apps.history.versions import stored_versions
from manager.apps.render.values import restored_spec
from manager.apps.services.service_specs import named
from shoal.model.defaults import endpoint_of
from shoal.model.errors import InvalidArgument
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.unit.manager.apps.app_cluster import APP, project

SHOP = """\
services:
  web:
    image: web:1
    environment:
      URL: postgres://app:${PASSWORD}@db/shop
      DSN: ${DSN}
    secrets: [key]
  cache:
    image: cache:1
    command: serve --requirepass ${PASSWORD}
"""
OLD = {".env": "PASSWORD=hush-old\nDSN=db://${PASSWORD}\n"}


async def deployed(app: SettingsApp) -> None:
    await app.set_secret(key=b"hush-key")
    await app.deploy(SHOP, OLD)
    await app.set(PASSWORD="hush-new$")
    await app.set("web", TOKEN="hush-{{token")
    await app.set_secret("cache", other=b"hush-other")


def editor_of(app: SettingsApp, *, generated: bool = False) -> Editor:
    view, kept = app.cluster.memory, app_files(app.cluster.memory, app.operations.sealer, APP)
    settings = editor_settings(view, app.operations.sealer, APP, None if generated else kept)
    services = list(view.services_of_app(APP))
    return Editor(view, services, APP, kept, generated=generated, settings=settings)


async def edit(app: SettingsApp, old: str, new: str, *, generated: bool = False) -> None:
    editor = editor_of(app, generated=generated)
    source = editor.source()
    assert old in source.text
    change = editor.edit(replace(source, text=source.text.replace(old, new)))
    assert "hush" not in repr((source, change.difference))
    assert (await app.cluster.roll_out(change.intent, 0)).succeeded


@with_app
async def test_editor_shows_files_as_written_and_edit_keeps_settings(app: SettingsApp):
    await deployed(app)
    source = editor_of(app).source()
    assert (source.text, source.notices) == (SHOP, ())
    before = app.env("web")
    await app.set(NEW="hush-1")
    await edit(app, "      DSN:", "      COPY: ${NEW:?}\n      DSN:")
    assert app.env("web") == before | {"COPY": "hush-1"}
    await app.set(NEW="hush-2")
    assert app.env("web") == before | {"COPY": "hush-2"}
    assert app.secrets("cache") == {"other": b"hush-other"}


@with_app
async def test_edit_applies_no_pending_value(app: SettingsApp):
    await deployed(app)
    await app.set(PASSWORD="hush-third", no_deploy=True)
    assert editor_of(app).source().text == SHOP
    await edit(app, "web:1", "web:2")
    assert app.env("web")["DSN"] == "db://hush-new$"
    assert (await app.listed())["PASSWORD"].pending == ("cache", "web")


@with_app
async def test_generated_file_has_references_and_can_be_edited(app: SettingsApp):
    await deployed(app)
    assert "TOKEN: ${TOKEN}" in editor_of(app, generated=True).source().text
    await edit(app, "@db/shop", "@db/other", generated=True)
    assert app.env("web")["URL"] == "postgres://app:hush-new$@db/other"


@with_app
async def test_file_that_catches_up_with_a_rollback_gets_references(app: SettingsApp):
    await deployed(app)
    await app.deploy(SHOP.replace("@db/shop", "@db/two"), OLD)
    await app.rollback()
    assert editor_of(app).source().text == SHOP


@with_app
async def test_earlier_spec_of_one_service_gets_the_current_values(app: SettingsApp):
    await deployed(app)
    view = app.cluster.memory
    old = stored_versions(view, APP)[0].services["shop_cache"]
    spec, notices = restored_spec(
        view, app.operations.sealer, named(view, [old])[0], Withheld()
    )
    assert spec.task_template.container_spec.args[-1] == "hush-new$"
    assert notices[0].endswith("that version: variable PASSWORD, secret other")


@with_app
async def test_refused_edit_shows_no_stored_value(app: SettingsApp):
    await deployed(app)
    for key in ("stop_grace_period", "stop_signal", "working_dir"):
        with pytest.raises(InvalidArgument, match=r"\$\{PASSWORD\}") as raised:
            await edit(app, "image: web:1", f"image: web:1\n    {key}: ${{PASSWORD}}")
        assert "hush" not in str(raised.value)


BLOG_PORT = {"published": "8080", "target": 80}
LAB = """\
services:
  dns: {image: "dns:1", ports: ["${PORT:-53}:53"], networks: [lan]}
  web: {image: "web:1", ports: ["8081:81", "8080-8089:${PORT:-80}"]}
  db: {image: "db:1", network_mode: bridge}
  cli: {image: "cli:1", network_mode: bridge, links: [db]}
networks:
  lan:
    driver: macvlan
    driver_opts: {parent: eth0}
    ipam: {config: [{subnet: 192.0.2.0/24, gateway: 192.0.2.1}]}
"""


@with_app
async def test_edits_and_variables_keep_the_networking_of_a_deploy(app: SettingsApp):
    def ports(name: str) -> list[tuple[int, int]]:
        found = endpoint_of(app.cluster.service(name).spec).ports
        return [(port.published_port, port.target_port) for port in found]

    await app.cluster.deploy(project(a={"image": "a", "ports": [BLOG_PORT]}), "blog")
    await app.deploy(LAB)
    source = editor_of(app).source()
    assert (source.text, source.notices) == (LAB, ())
    await edit(app, "8081:81", "8081:82")
    await app.set(PORT="54")
    assert (ports("dns"), ports("web")) == ([], [(8081, 82), (8082, 54)])


@with_app
async def test_commands_keep_the_networking_of_an_earlier_release(app: SettingsApp):
    def networking() -> dict[str, object]:
        specs = (service.spec for service in app.cluster.memory.services())
        return {spec.name: (endpoint_of(spec), spec.task_template.networks) for spec in specs}

    text = LAB.replace('"8081:81", ', "").replace('"web:1"', '"web:${TAG:-1}"')
    text = text.replace('"dns:1"', '"dns:${TAG:-1}"').replace('"cli:1"', '"cli:${TAG:-1}"')
    # On older nodes, without the link and with the whole range, it gets the specs of 0.5.
    whole = ", ".join(f'"{number}:80"' for number in range(8080, 8090))
    await app.deploy(
        text.replace(", links: [db]", "").replace('"8080-8089:${PORT:-80}"', whole)
    )
    before = networking()
    assert not (await app.deploy(text)).changed
    for step in (
        lambda: app.set(TAG="2"),
        lambda: edit(app, "{image:", "{init: true, image:"),
        app.rollback,
        lambda: app.deploy(text),
    ):
        await step()
        assert networking() == before
