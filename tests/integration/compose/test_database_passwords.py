"""Changes of a password that a database reads only at its first start."""

import pytest
from msgspec.structs import replace

from manager.api.apps.editor.compose_files import SourceHandlers
from manager.apps.plan.pipeline import Pipeline
from manager.apps.plan.risk_confirmation import UnconfirmedRisks
from shoal.common.engine_http.callers import acting_as
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.api.apps.services import Source
from shoal.model.api.apps.settings import SecretsChange, VariablesChange
from shoal.model.apps.updates import RemovedImages
from shoal.model.errors import PermissionDenied
from shoal.model.volumes.locations import NodeVolumes
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.integration.compose.test_stored_secrets import DEPLOYER
from tests.integration.compose.test_variable_uses import UNLIMITED
from tests.integration.compose.test_withheld_variables import (
    ask,
    nodes_without_volumes_or_images,  # noqa: F401 - a fixture
)

DATA = "/var/lib/postgresql/data"
KEEPS = "keeps the old password"


def database(environment: str, path: str = DATA, more: str = "", key: str = "db") -> str:
    return (
        f"services:\n  {key}: {{image: 'db:1', environment: {{{environment}}},"
        f" volumes: ['data:{path}']{more}}}\nvolumes: {{data: {{}}}}\n"
    )


FROM_VARIABLE = database("POSTGRES_PASSWORD: '${PW:-}', POSTGRES_USER: hush-user")
FROM_SECRET = database("POSTGRES_PASSWORD_FILE: /run/secrets/pw", more=", secrets: [pw]")


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (VariablesChange(set={"PW": "hush-new"}), "shoal exec shop/db sh -c 'psql -U"),
        (VariablesChange(dotenv="PW=hush-new"), KEEPS),
        (VariablesChange(unset=("PW",)), "POSTGRES_PASSWORD is removed or empty"),
    ],
)
def test_change_of_a_variable_needs_consent(change, words: str) -> None:
    async def test(app: SettingsApp) -> None:
        await app.set(PW="hush-old")
        await app.deploy(FROM_VARIABLE)
        assert "password" not in app.notices
        with pytest.raises(UnconfirmedRisks) as raised:
            await app.change(replace(change, confirmed=()))
        assert [risk.kind for risk in raised.value.risks] == ["database-password"]
        assert (await app.listed())["PW"].value == "hush-old"
        assert (await app.change(change)).succeeded
        assert words in app.notices
        assert "hush" not in app.notices

    with_app(test)()


@with_app
async def test_secret_is_compared_by_its_content(app: SettingsApp) -> None:
    await app.set(PW="hush-old")
    await app.deploy(FROM_VARIABLE)
    await app.set_secret(pw=b"hush-old\n")
    await app.deploy(FROM_SECRET)
    assert KEEPS not in app.notices
    await app.change(SecretsChange(set={"pw": b"hush-new"}, no_deploy=True))
    assert KEEPS in app.notices
    assert app.secrets("db") == {"pw": b"hush-old\n"}
    await app.change(VariablesChange())
    assert "the password in POSTGRES_PASSWORD_FILE changes" in app.notices
    assert "hush" not in app.notices


@pytest.mark.parametrize(
    ("variable", "path", "more", "client"),
    [
        ("POSTGRES_PASSWORD", "/var/lib/postgresql", "", "psql"),
        ("PGDATA: /srv/pg/15, POSTGRES_PASSWORD", "/srv/pg", "", "psql"),
        ("MYSQL_ROOT_PASSWORD", "/var/lib/mysql", "", "mysql -u root"),
        ("MYSQL_USER: app, MYSQL_PASSWORD", "/db", ", command: --datadir=/db", '"$MYSQL_USER"'),
        ("MARIADB_ROOT_PASSWORD", "/var/lib/mysql", "", "mariadb -u root"),
        ("MONGO_INITDB_ROOT_PASSWORD", "/data/db", "", "mongosh"),
        ("RABBITMQ_DEFAULT_PASS", "/var/lib/rabbitmq", "", "rabbitmqctl"),
        ("PGDATA: /pg, RABBITMQ_DEFAULT_PASS", "/pg", "", None),
        ("POSTGRES_PASSWORD", "/db", ", command: --datadir=/db", None),
        ("MYSQL_ROOT_PASSWORD", "/config", "", None),
        ("POSTGRES_PASSWORD", "/uploads", "", None),
        ("MONGO_INITDB_ROOT_PASSWORD", "/data", "", None),
        ("POSTGRES_PASSWORD", f"{DATA}:ro", "", None),
    ],
)
def test_deploy_and_rollback_warn_only_for_the_server(variable, path, more, client) -> None:
    async def test(app: SettingsApp) -> None:
        await app.deploy(database(f"{variable}: hush-old", path, more))
        await app.deploy(database(f"{variable}: hush-new", path, more))
        of_deploy = app.notices
        await app.rollback(1)
        for notices in (of_deploy, app.notices):
            assert client in notices if client else KEEPS not in notices

    with_app(test)()


@with_app
async def test_new_volume_gets_no_warning_and_renamed_service_does(app: SettingsApp) -> None:
    await app.deploy(database("POSTGRES_PASSWORD: a"))
    await app.deploy(database("POSTGRES_PASSWORD: b", key="store"), remove_orphans=True)
    assert KEEPS in app.notices
    fresh = database("POSTGRES_PASSWORD: c", key="store").replace("data:", "fresh:")
    await app.deploy(fresh)
    assert KEEPS not in app.notices


@with_app
async def test_deploy_from_git_has_the_same_risk(app: SettingsApp) -> None:
    await app.deploy(database("POSTGRES_PASSWORD: a"))
    project = await app.load({"compose.yaml": database("POSTGRES_PASSWORD: b")})
    intent = await app.deployer.project("shop", DeployRequest(document=project.document))
    pipeline = Pipeline(app.operations, app.clock, app.cluster.answer)
    (risk,) = (await pipeline.plan(replace(intent, is_from_git=True))).plan.risks
    assert risk.kind == "database-password"
    assert KEEPS in risk.message


@pytest.mark.parametrize(
    ("image", "variable", "path"),
    [
        ("lscr.io/linuxserver/mariadb", "MYSQL_ROOT_PASSWORD", "/config"),
        ("bitnami/postgresql", "POSTGRESQL_PASSWORD", "/bitnami"),
        ("neo4j", "NEO4J_AUTH", "/data"),
    ],
)
def test_image_s_name_tells_a_database_in_a_common_directory(image, variable, path) -> None:
    async def test(app: SettingsApp) -> None:
        for password in "ab":
            await app.deploy(database(f"{variable}: {password}", path).replace("db:1", image))
        assert KEEPS in app.notices

    with_app(test)()


@pytest.mark.parametrize("name", ["MYSQL_ROOT_PASSWORD__FILE", "FILE__MYSQL_ROOT_PASSWORD"])
def test_other_spellings_of_a_password_s_file_are_followed(name: str) -> None:
    async def test(app: SettingsApp) -> None:
        await app.deploy(database("MYSQL_ROOT_PASSWORD: old", "/var/lib/mysql"))
        await app.set_secret(pw=b"old")
        await app.deploy(
            database(f"{name}: /run/secrets/pw", "/var/lib/mysql", ", secrets: [pw]")
        )
        assert "password" not in app.notices
        await app.set_secret(pw=b"new")
        assert KEEPS in app.notices

    with_app(test)()


@with_app
async def test_no_deploy_warns_only_of_the_password_that_it_stores(app: SettingsApp) -> None:
    await app.set(PW="hush-old")
    await app.deploy(FROM_VARIABLE)
    await app.set(PW="hush-new", no_deploy=True)
    assert KEEPS in app.notices
    assert "hush" not in app.notices
    await app.set(LOG="debug", no_deploy=True)
    assert KEEPS not in app.notices


@pytest.mark.parametrize("caller", [DEPLOYER, UNLIMITED], ids=["of the app", "of all apps"])
def test_deployer_cannot_test_guesses_of_a_privileged_service_s_secret(caller) -> None:
    more = ", secrets: [pw], cap_add: [NET_ADMIN]"

    async def test(app: SettingsApp) -> None:
        await app.set_secret(pw=b"right")
        await app.deploy(database("POSTGRES_PASSWORD_FILE: /run/secrets/pw", more=more))
        for guess in ("right", "wrong"):
            source = Source(text=database(f"POSTGRES_PASSWORD: {guess}", more=more))
            with acting_as(caller):
                shown = await ask(app, SourceHandlers, "preview", source)
                assert isinstance(shown, PermissionDenied)
                with pytest.raises(PermissionDenied):
                    await app.set("db", POSTGRES_PASSWORD=guess, no_deploy=True)

    with_app(test)()


@pytest.mark.parametrize("source", ["data", "/srv/db"])
def test_password_that_differs_from_a_removed_app_s_needs_consent(source: str) -> None:
    def with_password(password: str, source: str = source) -> str:
        return database(f"POSTGRES_PASSWORD: {password}").replace("'data:", f"'{source}:")

    async def test(app: SettingsApp) -> None:
        await app.deploy(with_password("hush-old"))
        await app.cluster.remover.remove()
        assert "hush" not in repr(app.cluster.memory.all_keyed(RemovedImages))
        with pytest.raises(UnconfirmedRisks, match=KEEPS) as raised:
            await app.deploy(with_password("hush-new"), confirmed=())
        assert [risk.kind for risk in raised.value.risks] == ["database-password"]
        assert "hush" not in str(raised.value)
        assert (await app.deploy(with_password("hush-old"), confirmed=())).succeeded
        await app.cluster.remover.remove()
        await app.deploy(with_password("hush-new", "/srv/other"), confirmed=())

    with_app(test)()


@with_app
async def test_password_of_a_removed_app_does_not_outlast_its_volume(app: SettingsApp) -> None:
    await app.deploy(database("POSTGRES_PASSWORD: a"))
    await app.cluster.remover.remove()
    for node in app.cluster.memory.nodes():
        await app.cluster.manager.create(NodeVolumes(id=NodeVolumes.id_for(node.id)))
    assert (await app.deploy(database("POSTGRES_PASSWORD: b"), confirmed=())).succeeded
