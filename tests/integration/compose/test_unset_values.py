"""A value that is cut at a `$` stops any deploy, and an unset variable one from git."""

import pytest
from msgspec.structs import replace

from manager.apps.plan.pipeline import Pipeline
from manager.apps.plan.risk_confirmation import UnconfirmedRisks
from shoal.model.api.apps.deploys import DeployRequest
from tests.integration.compose.settings_app import ORIGIN, SettingsApp, with_app
from tests.integration.compose.test_lost_values import INCLUDED, web

LINE = "KEY=k7$vq81"
CUT = {
    "env_file": (web("env_file: a.env"), {"a.env": LINE}, "KEY"),
    "double quotes": (web("env_file: a.env"), {"a.env": 'KEY="k7$vq81"'}, "KEY"),
    "first character": (web("env_file: a.env"), {"a.env": "KEY=$vq81"}, "KEY"),
    "bcrypt": (web("env_file: a.env"), {"a.env": "KEY=$2b$10$vq81.abc"}, "KEY"),
    ".env": (web("environment: {V: 'db://me:${KEY}@db'}"), {".env": LINE}, "V"),
    "pass-through": (web("environment: [KEY]"), {".env": LINE}, "KEY"),
    "command": (web("command: serve $KEY"), {".env": LINE}, "a key outside"),
    "secret": (
        web("secrets: [s]", "secrets: {s: {environment: KEY}}"),
        {".env": LINE},
        "secret s",
    ),
    "included": (
        web("init: true", "include: [sub/c.yaml]"),
        INCLUDED | {"sub/.env": LINE},
        "V",
    ),
    "Compose file": (web("environment: [KEY=$argon2id$vq81+8h]"), {}, "KEY"),
}
WHOLE = {
    "single quotes": (web("env_file: a.env"), {"a.env": "KEY='k7$vq81'"}),
    "raw": (web("env_file: [{path: a.env, format: raw}]"), {"a.env": LINE}),
    "doubled": (web("environment: [KEY=k7$$vq81]"), {}),
    "only a variable": (web("env_file: a.env"), {"a.env": "A=${UNSET}\nB=$UNSET"}),
    "earlier line": (web("env_file: a.env"), {"a.env": f"vq81=x\n{LINE}"}),
    "unused": (web("environment: [A]"), {".env": f"A=1\n{LINE}"}),
    "replaced": (web("env_file: a.env, environment: {KEY: own}"), {"a.env": LINE}),
    "variable in a URL": (web("environment: [URL=http://$HOST/]"), {}),
}


@pytest.mark.parametrize("case", CUT)
def test_cut_value_needs_consent_once(case: str) -> None:
    compose, files, place = CUT[case]

    @with_app
    async def run(app: SettingsApp) -> None:
        with pytest.raises(UnconfirmedRisks, match=f"value of {place}.*single quotes") as stop:
            await app.deploy(compose, files, confirmed=())
        assert [risk.kind for risk in stop.value.risks] == ["value-lost"]
        assert "vq81" not in str(stop.value)
        assert not app.cluster.images()
        await app.deploy(compose, files, confirmed=("value-lost",))
        newer = compose.replace("image: a", "image: b")
        assert (await app.deploy(newer, files, confirmed=(), force_recreate=True)).succeeded

    run()


@pytest.mark.parametrize("case", WHOLE)
def test_other_dollar_signs_need_no_consent(case: str) -> None:
    @with_app
    async def run(app: SettingsApp) -> None:
        assert (await app.deploy(*WHOLE[case], confirmed=())).succeeded

    run()


@with_app
async def test_other_cut_value_needs_consent_again(app: SettingsApp) -> None:
    await app.deploy(web("env_file: a.env"), {"a.env": LINE})
    with pytest.raises(UnconfirmedRisks):
        await app.deploy(web("env_file: a.env"), {"a.env": "KEY=new$vq81"}, confirmed=())


async def load(app: SettingsApp, compose: str, files=None):
    project = await app.load({"compose.yaml": compose, **(files or {})})
    return replace(project, written=replace(project.written, directory="/checkout"))


async def risks_of_push(app: SettingsApp, compose: str, files=None) -> str:
    project = await load(app, compose, files)
    request = DeployRequest(
        document=project.document,
        files=project.files,
        written=project.written,
        origin=ORIGIN,
        variables=project.variables,
    )
    intent = replace(await app.deployer.project("shop", request), is_from_git=True)
    planned = await Pipeline(app.operations, app.clock, app.cluster.answer).plan(intent)
    return "\n".join(risk.message for risk in planned.plan.risks)


@pytest.mark.parametrize(
    ("compose", "files"),
    [
        (web("environment: {PASSWORD: '${KEY}'}"), {}),
        (web("environment: {PASSWORD: '${KEY}'}", name="editor"), {}),
        (web("command: serve --password=$KEY"), {}),
        (web("env_file: a.env"), {"a.env": "PASSWORD=${KEY}"}),
        (web("environment: [PASSWORD]"), {".env": "PASSWORD=${KEY}"}),
        (web("configs: [c]", "configs: {c: {content: 'password ${KEY}'}}"), {}),
        (web("secrets: [s]", "secrets: {s: {content: '${KEY}'}}"), {}),
    ],
)
def test_push_waits_for_a_new_variable_without_a_value(compose: str, files) -> None:
    @with_app
    async def run(app: SettingsApp) -> None:
        await app.deploy(await load(app, web("init: true")))
        assert "`shoal env set KEY=VALUE --app shop`" in await risks_of_push(
            app, compose, files
        )
        await app.set(KEY="hush-hush", no_deploy=True)
        assert not await risks_of_push(app, compose, files)

    run()


@with_app
async def test_push_waits_for_a_value_that_it_deletes_from_dotenv(app: SettingsApp) -> None:
    compose = web("environment: {PASSWORD: '${KEY}'}")
    await app.deploy(await load(app, compose, {".env": "KEY=hush"}))
    assert "nothing sets KEY" in await risks_of_push(app, compose)


@with_app
async def test_optional_and_already_unset_variables_hold_up_no_push(app: SettingsApp) -> None:
    await app.deploy(await load(app, web("environment: {A: '${OLD}'}, command: serve $OTHER")))
    newer = web("environment: {A: 'x${OLD}', B: '${NEW:-}', C: null}, command: run $OTHER")
    assert not await risks_of_push(app, newer)
