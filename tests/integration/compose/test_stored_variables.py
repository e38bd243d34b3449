"""Stored variables: what they reach, and how deploys, failures and other changes keep them."""

import asyncio

import pytest

from manager.apps.history.source_history import app_files
from manager.apps.history.stored_compose_files import file_changes
from manager.apps.history.versions import stored_versions
from manager.cluster_objects.wait_until import wait_until
from manager.store.codec import encode_object
from shoal.model.api.apps.settings import VariablesChange
from shoal.model.apps.files.compose_files import ComposeFiles, app_owner
from shoal.model.apps.settings import AppSettings, VersionSources
from shoal.model.changes import Delete
from shoal.model.errors import Conflict, InvalidArgument, NotFound
from shoal.model.services.template import Context, expand
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.unit.manager.apps.app_cluster import APP, project

SHOP = """\
services:
  web:
    image: web:1
    environment:
      URL: postgres://app:${PASSWORD}@db/shop
      LEVEL: ${LEVEL:-info}
  db:
    image: db:1
    environment: ["POSTGRES_PASSWORD=${PASSWORD:?}"]
  cache:
    image: cache:1
"""
OLD = {".env": "PASSWORD=old-password\n"}
FORMS = """\
x-common: &common
  environment: {ANCHORED: $KEY}
include: [other/compose.yaml]
services:
  plain: {image: a, environment: {V: "${KEY}"}}
  default: {image: a, environment: {V: "${KEY:-x}"}}
  nested: {image: a, environment: {V: "${NONE:-${KEY:-x}}"}}
  bare: {image: a, environment: [KEY]}
  file: {image: a, env_file: file.env}
  derived: {image: a, environment: {V: "${DERIVED}"}}
  image: {image: "a:${KEY:-x}"}
  command: {image: a, command: "serve --key ${KEY:-x}"}
  label: {image: a, labels: {key: "${KEY:-x}"}}
  config: {image: a, configs: [motd]}
  anchor: {image: a, <<: *common}
  child: {extends: plain}
  escaped: {image: a, environment: {V: "$$KEY"}}
  own: {image: a, environment: {KEY: mine}}
  replaced: {image: a, environment: {V: "${KEY}"}}
configs:
  motd: {content: "key ${KEY:-x}"}
"""
FORM_FILES = {
    "compose.override.yaml": "services:\n  replaced: {environment: {V: fixed}}\n",
    "other/compose.yaml": "services:\n  included: {image: a, environment: {V: '${KEY:-x}'}}\n",
    "file.env": "A=<${KEY:-x}>\nB=${A}!\nC='$KEY'\nKEY\n",
    ".env": "HALF=[${KEY:-x}\nDERIVED=${HALF}]\n",
}
AWKWARD = ("a$b ${C} $$", 'it\'s "q" \\n', "two\nlines\n", "a=b==", " größe ✓ ", "#: [x", "")


@with_app
async def test_variable_reaches_exactly_the_services_that_name_it(app: SettingsApp):
    await app.deploy(FORMS, FORM_FILES)
    tasks = {name: app.cluster.running(name) for name in ("escaped", "own", "replaced")}
    assert (await app.set(KEY="new")).summary == "Deployed shop version 2"
    for name in ("plain", "default", "nested", "child", "included"):
        assert app.env(name) == {"V": "new"}, name
    assert app.env("bare") == {"KEY": "new"}
    assert app.env("anchor") == {"ANCHORED": "new"}
    assert app.env("file") == {"A": "<new>", "B": "<new>!", "C": "$KEY", "KEY": "new"}
    assert app.env("derived") == {"V": "[new]"}
    assert app.container("image").image.startswith("a:new@sha256:")
    assert app.container("command").args == ("serve", "--key", "new")
    assert app.container("label").labels["key"] == "new"
    config = app.cluster.memory.config(app.container("config").configs[0].config_id)
    assert config.data == b"key new"
    assert {name: app.cluster.running(name) for name in tasks} == tasks
    listed = (await app.listed())["KEY"]
    assert set(listed.services) == set(app.cluster.images()) - set(tasks)
    assert not listed.pending
    assert "service own keeps its own value of KEY: to replace it, choose" in app.notices
    assert not (await app.deploy(FORMS, FORM_FILES)).changed

    await app.unset("KEY")
    assert app.env("file") == {"A": "<x>", "B": "<x>!", "C": "$KEY"}
    assert (app.env("default"), app.env("bare")) == ({"V": "x"}, {"KEY": None})
    assert "the variable KEY is not set: using an empty string" in app.notices
    assert not (await app.deploy(FORMS, FORM_FILES)).changed


@with_app
async def test_variable_that_reaches_no_service_says_so_and_restarts_nothing(app: SettingsApp):
    await app.deploy(SHOP, OLD)
    verdict = await app.set(OTHER="1")
    assert verdict.summary == "Stored for shop; no service has to restart"
    assert app.notices.startswith("OTHER reaches no service: write ${NAME}")
    assert app.cluster.versions() == {1: "deployed"}
    assert not (await app.set(OTHER="1")).changed


@with_app
async def test_values_stay_text(app: SettingsApp):
    await app.deploy(SHOP, OLD)
    for value in AWKWARD:
        await app.set("cache", LEVEL=value)
        assert app.env("web")["LEVEL"] == (value or "info")
        assert app.env("cache")["LEVEL"] == value
        assert not (await app.deploy(SHOP, OLD)).changed
    await app.set(LEVEL="{{.Node.ID}}")
    assert app.env("cache")["LEVEL"] == '{{"{{"}}.Node.ID}}'


@with_app
async def test_checkout_without_env_file_keeps_everything_without_risks(app: SettingsApp):
    await app.deploy(SHOP, OLD)
    await app.set(PASSWORD="new-password")
    await app.set("cache", SIZE="1g")
    assert not (await app.deploy(SHOP, confirmed=())).changed
    assert (await app.deploy(SHOP.replace(":1", ":2"), confirmed=())).succeeded
    assert app.env("db") == {"POSTGRES_PASSWORD": "new-password"}
    assert app.env("cache") == {"SIZE": "1g"}
    with pytest.raises(InvalidArgument, match=r"cannot read \.env.*shoal env import FILE"):
        await app.deploy(SHOP + "    env_file: .env\n")


@with_app
async def test_rollback_of_a_variable_alone_changes_nothing_and_says_why(app: SettingsApp):
    await app.deploy(SHOP, OLD)
    await app.set(PASSWORD="new-password")
    with pytest.raises(NotFound, match="a rollback keeps variables"):
        await app.rollback()
    assert not (await app.rollback(1)).changed
    assert "a rollback keeps variables" in app.notices


@with_app
async def test_stored_value_wins_over_shell_and_env_file_with_a_warning(app: SettingsApp):
    assert "its first deploy" in (await app.set(PASSWORD="stored-password")).summary
    await app.deploy(SHOP, {".env": "X=${PASSWORD:?}\n"}, {"PASSWORD": "of the shell"})
    assert app.env("db") == {"POSTGRES_PASSWORD": "stored-password"}
    assert "PASSWORD: using the value of `shoal env set`" in app.notices
    records = (
        *app.cluster.memory.all_keyed(VersionSources),
        app.cluster.memory.keyed(AppSettings, APP),
    )
    assert not any(b"stored-password" in encode_object(record) for record in records)


@with_app
async def test_deploy_that_loaded_before_a_change_gets_the_new_value(app: SettingsApp):
    await app.set(PASSWORD="first", LEVEL="debug")
    loaded = await app.load({"compose.yaml": SHOP})
    await app.change(VariablesChange(set={"PASSWORD": "second"}, unset=("LEVEL",)))
    await app.deploy(loaded)
    assert app.env("web") == {"URL": "postgres://app:second@db/shop", "LEVEL": "info"}


@with_app
async def test_named_service_gets_the_variable_until_it_is_unset(app: SettingsApp):
    await app.deploy(SHOP.replace("cache:1", "cache:1\n    environment: {SIZE: small}"), OLD)
    await app.set("cache", "db", SIZE="large")
    await app.set(SIZE="huge")
    assert app.env("cache")["SIZE"] == app.env("db")["SIZE"] == "huge"
    assert "SIZE" not in app.env("web")
    await app.unset("SIZE", services=("db",))
    assert "SIZE" not in app.env("db")
    assert app.env("cache")["SIZE"] == "huge"
    await app.unset("SIZE")
    assert app.env("cache") == {"SIZE": "small"}
    with pytest.raises(NotFound, match="no service cahce: did you mean cache"):
        await app.set("cahce", A="1")


@with_app
async def test_app_without_compose_files_takes_variables_by_service(app: SettingsApp):
    document = project(web={"image": "web:1", "environment": {"TOKEN": "leaked"}}, db="db:1")
    await app.cluster.deploy(document)
    await app.set("web", TOKEN="fresh")
    await app.cluster.deploy(document)
    assert (app.env("web"), app.env("db")) == ({"TOKEN": "fresh"}, {})
    await app.unset("TOKEN")
    await app.rollback(1)
    assert app.env("web") == {}


@with_app
async def test_change_keeps_built_image_mounts_and_scale(app: SettingsApp):
    text = """\
services:
  web:
    build: .
    image: web:${TAG:-1}
    environment: {TAG: "${TAG:-1}"}
    volumes: ["./run.sh:/run.sh:ro", "/srv/${TAG:-1}:/srv:ro"]
"""
    await app.deploy(text, {"run.sh": "#!/bin/sh\n"}, images={"web": "web:1"})
    before = app.container("web")
    app.cluster.release = 2
    await app.set(TAG="2")
    after = app.container("web")
    assert after.env == ("TAG=2",)
    assert (after.image, after.mounts, after.configs) == (
        before.image,
        before.mounts,
        before.configs,
    )
    assert "web has TAG in a build, a mount or a path" in app.notices
    assert (await app.listed())["TAG"].pending == ("web",)
    await app.deploy(text, {"run.sh": "#!/bin/sh\n"}, images={"web": "web:2"})
    assert (await app.listed())["TAG"].pending == ()


@with_app
async def test_change_after_partial_deploy_uses_each_service_s_own_files(app: SettingsApp):
    await app.deploy(SHOP, OLD)
    await app.deploy(
        SHOP.replace("POSTGRES_", "PG_").replace("app:", "two:"), OLD, services=("web",)
    )
    await app.set(PASSWORD="new")
    assert app.env("web")["URL"] == "postgres://two:new@db/shop"
    assert app.env("db") == {"POSTGRES_PASSWORD": "new"}


@with_app
async def test_concurrent_changes_all_succeed_and_none_is_lost(app: SettingsApp):
    await app.deploy(SHOP, OLD)
    changes = (app.set(PASSWORD="new"), app.set(LEVEL="debug"), app.set("cache", SIZE="1g"))
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(change) for change in changes]
    assert all(task.result().succeeded for task in tasks)
    assert app.env("web") == {"URL": "postgres://app:new@db/shop", "LEVEL": "debug"}
    assert (app.env("db"), app.env("cache")) == ({"POSTGRES_PASSWORD": "new"}, {"SIZE": "1g"})
    assert not any(setting.pending for setting in (await app.listed()).values())


@with_app
async def test_change_does_not_supersede_a_deploy_in_progress(app: SettingsApp):
    await app.deploy(SHOP, OLD)
    waiting = "cache:2\n    depends_on: {db: {condition: service_healthy}}"
    text = SHOP.replace("db:1", "slow").replace("cache:1", waiting)
    async with asyncio.TaskGroup() as group:
        deploy = group.create_task(app.deploy(text, OLD))
        await wait_until(app.cluster.memory, lambda: len(app.cluster.versions()) == 2, 60)
        with pytest.raises(Conflict, match="version 2 of shop is still being deployed"):
            await app.set(LEVEL="debug")
    assert deploy.result().succeeded
    assert not await app.listed()


@with_app
async def test_failed_rollout_leaves_the_value_stored_and_pending(app: SettingsApp):
    await app.deploy("services: {web: {image: '${IMAGE:-web}'}, db: {image: db}}")
    verdict = await app.set(IMAGE="crash")
    assert not verdict.succeeded
    assert "The change stays stored" in verdict.summary
    assert app.cluster.images()["web"] == "web"
    assert (await app.listed())["IMAGE"].pending == ("web",)
    assert app.cluster.versions() == {1: "deployed", 2: "failed"}
    assert (await app.set(IMAGE="fixed")).succeeded
    assert app.cluster.images()["web"] == "fixed"
    assert not (await app.listed())["IMAGE"].pending


@with_app
async def test_refused_change_stores_nothing_and_repeats_no_value(app: SettingsApp):
    await app.deploy(SHOP + "    deploy: {replicas: '${COUNT:-1}'}\n", OLD)
    with pytest.raises(InvalidArgument, match=r"line 12.*whole number, not '\$\{COUNT\}'"):
        await app.set(COUNT="hunter2", LEVEL="debug")
    assert not await app.listed()
    await app.set(PASSWORD="new")
    with pytest.raises(InvalidArgument, match="required variable PASSWORD has no value"):
        await app.unset("PASSWORD")
    assert list(await app.listed()) == ["PASSWORD"]


@with_app
async def test_stored_only_change_is_pending_until_applied(app: SettingsApp):
    await app.deploy(SHOP, OLD)
    await app.set(PASSWORD="new", no_deploy=True)
    assert app.env("db") == {"POSTGRES_PASSWORD": "old-password"}
    assert (await app.listed())["PASSWORD"].pending == ("db", "web")
    await app.change(VariablesChange())
    assert app.env("db") == {"POSTGRES_PASSWORD": "new"}


@with_app
async def test_change_succeeds_beside_a_broken_service_and_leaves_its_version_failed(
    app: SettingsApp,
):
    await app.deploy(SHOP.replace("cache:1", "crash"), OLD)
    await app.set(UNUSED="1")
    assert app.cluster.versions() == {1: "failed"}
    assert (await app.set(LEVEL="debug")).succeeded


@with_app
async def test_import_reads_dotenv_and_refuses_a_swallowed_dollar(app: SettingsApp):
    text = "\ufeff# c\r\nexport A='x$y'\r\nB=\"1\\n${A}\"\r\n\r\nCOMPOSE_FILE=x\r\nBARE\r\n"
    await app.change(VariablesChange(dotenv=text))
    assert {n: s.value for n, s in (await app.listed()).items()} == {"A": "x$y", "B": "1\nx$y"}
    assert "not imported: BARE, COMPOSE_FILE" in app.notices
    for bad, error in (
        ("C=pa$$w$ord", "the value of C has a \\$"),
        ("C=1\nD='open", ".env, line 2"),
        ("# nothing", "no variables to import"),
        ("C=" + "x" * 70_000, "larger than 64 KiB"),
    ):
        with pytest.raises(InvalidArgument, match=error):
            await app.change(VariablesChange(dotenv=bad))
    assert list(await app.listed()) == ["A", "B"]


@with_app
async def test_import_keeps_keys_hashes_and_spaces_and_drops_comments(app: SettingsApp):
    text = (
        'CERT="-----BEGIN-----\\nMIIF\\n"\nKEY="one\ntwo"\nBONUS=50  # in pesos\n'
        "NAME=has a space\nHASH='$2a$12$mSNG'\nCOLOUR=#fff\n"
    )
    await app.change(VariablesChange(dotenv=text, services=("cache",)))
    await app.deploy(SHOP, OLD)
    assert app.env("cache") == {
        "CERT": "-----BEGIN-----\nMIIF\n",
        "KEY": "one\ntwo",
        "BONUS": "50",
        "NAME": "has a space",
        "HASH": "$2a$12$mSNG",
        "COLOUR": "#fff",
    }


@with_app
async def test_variable_in_a_port_of_an_override_file_is_applied(app: SettingsApp):
    override = "services: {cache: {ports: ['${PORT:-8080}:80']}}"
    await app.deploy(SHOP, {**OLD, "compose.override.yaml": override})
    await app.set(PORT="9090")
    (port,) = app.cluster.service("cache").spec.endpoint_spec.ports
    assert (port.published_port, app.notices) == (9090, "PORT reaches cache")


@with_app
async def test_change_runs_a_job_before_its_dependents_and_keeps_the_order(app: SettingsApp):
    text = """\
services:
  db: {image: db}
  migrate: {image: "${JOB:-job}", depends_on: [db]}
  web:
    image: web
    environment: {JOB: "${JOB:-job}"}
    depends_on: {migrate: {condition: service_completed_successfully}}
"""
    await app.deploy(text)
    assert "not deployed because of that: web" in (await app.set(JOB="crash")).summary
    assert app.env("web") == {"JOB": "job"}
    assert (await app.set(JOB="once")).succeeded
    first, *_, last = stored_versions(app.cluster.memory, APP)
    assert last.depends_on == first.depends_on


@with_app
async def test_rollback_keeps_current_values_and_lists_differences(app: SettingsApp):
    await app.deploy(SHOP, {".env": "PASSWORD=old-password\nLEVEL=old-level\n"})
    await app.set(PASSWORD="new-password", LEVEL="debug")
    await app.deploy(SHOP.replace(":1", ":2"))
    await app.unset("LEVEL")
    await app.set("cache", SIZE="1g")
    for version in (1, 2):
        assert (await app.rollback(version)).succeeded
        assert app.cluster.images()["web"] == "web:1"
        assert app.env("web") == {"URL": "postgres://app:new-password@db/shop", "LEVEL": "info"}
        assert app.env("cache") == {"SIZE": "1g"}
        password = "variable PASSWORD, " * (version == 1)
        assert f"{version}: variable LEVEL (removed), {password}variable SIZE" in app.notices
    await app.set(PASSWORD="third")
    assert app.env("db") == {"POSTGRES_PASSWORD": "third"}


@with_app
async def test_rollback_replaces_a_password_that_the_old_file_spelled_out(app: SettingsApp):
    await app.deploy(SHOP.replace("${PASSWORD}", "leaked").replace("${PASSWORD:?}", "leaked"))
    await app.set(PASSWORD="fresh")
    await app.deploy(SHOP.replace(":1", ":2"))
    await app.rollback(1)
    assert app.env("web")["URL"] == "postgres://app:fresh@db/shop"
    assert app.env("db") == {"POSTGRES_PASSWORD": "fresh"}
    assert "differ from version 1: variable PASSWORD" in app.notices


@with_app
async def test_rollback_keeps_the_project_s_value_of_a_variable_that_was_unset(
    app: SettingsApp,
):
    await app.set(LEVEL="stored")
    await app.deploy(SHOP, OLD)
    await app.unset("LEVEL")
    await app.deploy(SHOP.replace(":1", ":2"), OLD, {"LEVEL": "local"})
    await app.rollback(1)
    await app.set(PASSWORD="new")
    assert app.env("web")["LEVEL"] == "local"


@with_app
async def test_app_of_an_earlier_release_takes_variables_also_in_rollbacks(app: SettingsApp):
    text = "services: {db: {image: 'db:1', command: '--requirepass ${PASSWORD}'}}"
    await app.deploy(text, OLD)
    await app.deploy(text.replace(":1", ":2"), OLD)
    memory, sealer = app.cluster.memory, app.operations.sealer
    files = app_files(memory, sealer, APP)
    await app.cluster.manager.write(  # as 0.2 has stored it
        *file_changes(memory, sealer, app_owner(APP), files, app.clock.now()),
        *map(Delete, memory.all_keyed(VersionSources)),
    )
    await app.set(PASSWORD="new")
    assert not memory.all_keyed(ComposeFiles)
    await app.rollback(1)
    assert app.container("db").args == ("--requirepass", "new")


@with_app
async def test_records_follow_the_history_and_go_with_the_app(app: SettingsApp):
    await app.deploy(SHOP, OLD)
    for number in range(14):
        await app.set(LEVEL=str(number))
    assert len(app.cluster.memory.all_keyed(VersionSources)) <= 13
    assert "1 stored variable" in (await app.cluster.remover.remove()).objects
    assert not app.cluster.memory.all_keyed(VersionSources)
    assert not await app.listed()


@with_app
async def test_stored_value_is_no_template_but_the_project_s_text_is(app: SettingsApp):
    text = """\
services:
  web:
    image: web
    env_file: file.env
    environment:
      KEY:
      OWN: "{{.Task.Slot}}"
      OF_PROJECT: ${SLOT}
      MIXED: "{{.Task.Slot}} ${KEY}"
      FOREIGN: "{{x}} ${KEY}"
      DERIVED: ${DERIVED}
"""
    files = {".env": "SLOT={{.Task.Slot}}\nDERIVED=<${KEY}>", "file.env": "FILE=${KEY}"}
    await app.set(KEY="{{.Task.Slot}}")
    await app.deploy(text, files)
    for value in ("{{.Task.Slot}}", "env='{{index .env 0}}'", '{{"a"}}', "{{{", "plain"):
        await app.set(KEY=value)
        assert {name: expand(entry, Context()) for name, entry in app.env("web").items()} == {
            "KEY": value,
            "FILE": value,
            "OWN": "1",
            "OF_PROJECT": "1",
            "MIXED": f"1 {value}",
            "FOREIGN": "{{x}} " + value,
            "DERIVED": f"<{value}>",
        }
        assert not (await app.deploy(text, files)).changed
