"""An app's Compose files are stored with its versions."""

import asyncio

from msgspec.structs import replace

from manager.apps.history.source_history import app_files
from manager.apps.history.stored_compose_files import file_changes, read_files
from shoal.model.api.apps.services import ServiceChange
from shoal.model.apps.files.compose_files import app_owner
from shoal.model.apps.settings import VersionSources
from shoal.model.changes import Delete
from tests.integration.compose.settings_app import with_app
from tests.integration.compose.test_app_rules import docker_update
from tests.integration.compose.test_fixes import fixes
from tests.integration.compose.test_settings_in_editor import edit, editor_of
from tests.unit.manager.apps.app_cluster import APP

ONE = "# one\nservices:\n  db:\n    image: db\n  web:\n    image: web:1\n"
TWO = ONE.replace("one", "two").replace(":1", ":2")


def text(app):
    return app_files(app.cluster.memory, app.operations.sealer, APP).texts["compose.yaml"]


def old_copy(app):
    return read_files(app.cluster.memory, app.operations.sealer, app_owner(APP))


@with_app
async def test_files_follow_deploys_edits_and_rollbacks(app):
    await app.deploy(ONE)
    await app.deploy(TWO, services=("web",))
    await app.set("db", MODE="a")
    assert (text(app), old_copy(app)) == (TWO, None)
    await app.rollback()
    assert text(app) == ONE
    await app.deploy(TWO.replace("web:2", "crash"))
    assert text(app) == ONE
    await edit(app, "# one", "# edited")
    await docker_update(app, "db", image="db:2")
    assert text(app) == ONE.replace("one", "edited")


@with_app
async def test_fix_appears_in_the_files_and_a_failed_one_does_not(app):
    await app.deploy(ONE)
    for image in ("web:3", "crash"):
        await fixes(app).change(ServiceChange(image=image))
        await asyncio.sleep(60)
        assert editor_of(app).source().text == ONE.replace(":1", ":3")
        assert app.cluster.running("web")


@with_app
async def test_files_that_0_2_stored_for_the_app_move_to_their_version(app):
    memory, manager = app.cluster.memory, app.cluster.manager
    await app.deploy(ONE)
    await app.deploy(TWO)
    await app.rollback()
    files = app_files(memory, manager.sealer, APP)
    edited = replace(files, texts={"compose.yaml": f"{ONE}# by 0.2\n"})
    await manager.write(
        *file_changes(memory, manager.sealer, app_owner(APP), edited, app.clock.now()),
        *map(Delete, memory.all_keyed(VersionSources)),
    )
    assert "by 0.2" in text(app)
    await app.deploy(TWO)
    assert (text(app), old_copy(app)) == (TWO, None)
    await app.rollback()
    assert "by 0.2" in text(app)
