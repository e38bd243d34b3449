"""Tests for how the editor stores, shows and changes the files of `shoal deploy`."""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from msgspec.structs import replace

from manager.apps.commands.editor import EditedFiles, Editor
from manager.apps.history.source_history import app_files
from shoal.cli.compose.project import Project
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.apps.settings import VersionSources
from shoal.model.changes import Delete, Group
from shoal.model.errors import InvalidArgument
from shoal.model.spec.task import ContainerSpec
from tests.project_files import project_of
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated

MAIN = """\
# The shop, größer
x-common: &common
  user: "1000"
include: [db/compose.yaml]
services:
  web:
    <<: *common
    build: {context: ., args: {TOKEN: "${NPM_TOKEN:?}"}}
    env_file: web.env
    environment:
      - LEVEL=${LEVEL}  # from .env
      - INHERITED
    depends_on: [db]
    secrets: [of_file, of_variable, inline]
    configs: [motd]
    volumes: ["./run.sh:/run.sh:ro"]

  worker:  # mails
    <<: *common
    image: worker:1
  debug:
    profiles: [debug]
    image: debug:${DEBUG_KEY:?}
configs:
  motd: {content: hello}
secrets:
  of_file: {file: key.txt}
  of_variable: {environment: API_KEY}
  inline:
    content: |
      hush
"""
FILES = {
    "compose.yaml": MAIN,
    "compose.override.yaml": "services:\n  web:\n    deploy: {replicas: 2}  # for now\n",
    "db/compose.yaml": "services:\n  db:\n    image: db:${TAG}\n",
    "db/.env": "TAG=16\nOTHER=hush\n",
    ".env": "LEVEL=info\nNPM_TOKEN=hush\nAPI_KEY=hush\nDEBUG_KEY=hush\nINHERITED=yes\n",
    "web.env": "# OLD=hush\nCOLOUR=red\n",
    "key.txt": "hush",
    "run.sh": "#!/bin/sh\n",
}


def loaded(files: Mapping[str, str]) -> Project:
    with TemporaryDirectory() as folder:
        return project_of(Path(folder), files, name=APP, environment={"SHELL_KEY": "hush"})


class Shop:
    def __init__(self, cluster: AppCluster) -> None:
        self._cluster = cluster
        self._sealer = cluster.manager.sealer

    async def deploy(self) -> Shop:
        project = loaded(FILES)
        assert (
            await self._cluster.deploy(
                project.document, files=project.files, written=project.written
            )
        ).succeeded
        return self

    def editor(self, *, generated: bool = False) -> Editor:
        view, kept = self._cluster.memory, app_files(self._cluster.memory, self._sealer, APP)
        return Editor(view, list(view.services_of_app(APP)), APP, kept, generated=generated)

    def edit(self, old: str, new: str, *, generated: bool = False) -> EditedFiles:
        editor = self.editor(generated=generated)
        source = editor.source()
        assert old in source.text
        return editor.edit(replace(source, text=source.text.replace(old, new)))

    async def apply(self, old: str, new: str, *, generated: bool = False) -> None:
        edit = self.edit(old, new, generated=generated)
        assert (await self._cluster.roll_out(edit.intent, 0)).succeeded

    def container(self, name: str) -> ContainerSpec:
        return self._cluster.service(name).spec.task_template.container_spec or ContainerSpec()


def test_secrets_and_unused_variables_are_not_stored() -> None:
    written = loaded(FILES).written
    assert written is not None
    assert "hush" not in repr(written)
    assert written.texts["compose.yaml"] == MAIN.replace("|\n      hush", "(not kept)")


@pytest.mark.parametrize("secret", ["*whole", "{<<: *whole}", "{content: *value}"])
def test_file_with_unredactable_secret_is_not_stored(secret: str) -> None:
    text = "x-a: &whole {content: &value hush}\nservices: {web: {image: a}}\n"
    project = loaded({"compose.yaml": f"{text}secrets: {{key: {secret}}}"})
    assert project.written is None
    assert "has the content of secret key" in project.warnings[0]


@simulated
async def test_edit_changes_only_edited_settings(cluster: AppCluster) -> None:
    shop = await Shop(cluster).deploy()
    before, others = shop.container("web"), (cluster.running("db"), cluster.running("worker"))
    await shop.apply("- INHERITED", "- INHERITED\n      - COPY=$LEVEL")
    env = ("COLOUR=red", "COPY=info", "INHERITED=yes", "LEVEL=info")
    assert shop.container("web") == replace(before, env=env)
    await shop.apply("# The shop", "# Our shop")
    assert list(cluster.versions()) == [1, 2]
    await shop.apply("content: hello", "content: bye")
    (config,) = (
        candidate for candidate in cluster.memory.configs() if candidate.data == b"bye"
    )
    assert config.id in [reference.config_id for reference in shop.container("web").configs]
    assert (cluster.running("db"), cluster.running("worker")) == others
    source = shop.editor().source()
    assert (source.text[:10], source.notices) == ("# Our shop", ())


@simulated
async def test_added_services_start_in_dependency_order(cluster: AppCluster) -> None:
    shop = await Shop(cluster).deploy()
    await shop.apply(
        "  worker:  # mails",
        "  migrate: {image: job}\n  mailer:\n"
        "    depends_on: {migrate: {condition: service_completed_successfully}}",
    )
    assert cluster.images().keys() == {"db", "web", "migrate", "mailer"}
    waited = cluster.service("mailer").created_at - cluster.service("migrate").created_at
    assert waited.total_seconds() >= 10


@simulated
async def test_adding_volume_switches_update_order_to_stop_first(cluster: AppCluster) -> None:
    shop = await Shop(cluster).deploy()
    await shop.apply("image: worker:1", "image: worker:1\n    volumes: [/srv:/srv]")
    assert "stop-first" in repr(cluster.service("worker").spec.update_config)


@simulated
async def test_later_changes_appear_in_the_files(cluster: AppCluster) -> None:
    shop = await Shop(cluster).deploy()
    first = shop.editor().source()
    for old, new in (
        ("replicas: 2", "replicas: 3"),
        ("db:16", "db:17"),
        ("COLOUR: red", "A: b"),
    ):
        await shop.apply(old, new, generated=True)
    source = shop.editor().source()
    assert source.text == first.text.replace("- INHERITED", "- INHERITED\n      - A=b")
    assert "{replicas: 3}  # for now" in source.others["compose.override.yaml"]
    assert "db:17" in source.others["db/compose.yaml"]
    assert source.notices[1].endswith("unless you edit it: web.environment.COLOUR.")
    (*_, web) = shop.edit("A=b", "A=c").intent.app.services.values()
    assert "COLOUR" not in repr(web)
    await cluster.rollback(1)
    await cluster.scale(ScaleRequest(replicas={"web": 2}))
    assert replace(shop.editor().source(), base=first.base) == first


@simulated
async def test_edits_requiring_project_directory_are_rejected(cluster: AppCluster) -> None:
    shop = await Shop(cluster).deploy()
    for old, new, said in (
        ("key.txt", "other.txt", "secret shop_of_file: its content is not here"),
        ("(not kept)", "new", "others can read this file"),
        ("web.env", ".env", "the cluster does not have .env"),
        ("./run.sh:", "./new.sh:", "change this bind with `shoal deploy`"),
        ("${LEVEL}", "${API_KEY}", "API_KEY has no value here"),
        ("[db]", "[nobody]", "nobody"),
    ):
        with pytest.raises(InvalidArgument, match=said):
            shop.edit(old, new)
    assert "but not built" in shop.edit("context: .", "context: web").intent.app.notices[0]


@simulated
async def test_files_stay_until_the_app_is_removed(cluster: AppCluster) -> None:
    await Shop(cluster).deploy()
    await asyncio.sleep(60)
    assert cluster.memory.all_keyed(VersionSources)
    removal = Group(tuple(map(Delete, cluster.memory.services())))
    await cluster.manager.operations.writer.write(lambda: (removal, None))
    await asyncio.sleep(60)
    assert cluster.memory.all_keyed(VersionSources)
    await cluster.remover.remove()
    assert not cluster.memory.all_keyed(VersionSources)
