"""The top-level `jobs` of a Compose file are cron jobs, and jobs for `shoal run`."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.apps.commands.runs import Runs
from manager.cluster_objects.services import ServiceUpdate
from manager.orchestration.job_history.records import stored_history
from manager.state import mixed_versions
from shoal.cli.compose.untrusted_paths import PathGuard
from shoal.model.access.privileges import of_service
from shoal.model.api.apps.lifecycle import RunRequest
from shoal.model.compose.compose_text import compose_document
from shoal.model.compose.interpolation import Interpolator
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.git.review_document import review_document
from shoal.model.shoal_labels import JOB_MANUAL, JOB_SCHEDULE
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.integration.compose.test_settings_in_editor import edit, editor_of
from tests.unit.manager.apps.app_cluster import APP

WEB = "services:\n  web: {image: v1}\n"
HOURLY = "{schedule: ['0 * * * *']}"
LABELLED = (
    f"{WEB}  job:\n    image: once\n"
    f"    deploy: {{mode: replicated-job, labels: {{{JOB_SCHEDULE}: '0 * * * *'}}}}\n"
)


def compose(triggers: str = HOURLY, image: str = "once", more: str = "") -> str:
    return f"{WEB}jobs:\n  job:\n    image: {image}\n    triggers: {triggers}\n    {more}\n"


def history(app: SettingsApp) -> list[str]:
    return [run.state.value for run in stored_history(app.cluster.memory, APP, "job").runs]


def tasks(app: SettingsApp) -> list:
    return list(app.cluster.memory.tasks_of_service(app.cluster.service("job").id))


async def run(app: SettingsApp):
    return await Runs(app.operations, app.clock, APP).create(
        RunRequest(service="job", detach=True)
    )


async def update(app: SettingsApp, labels=None, **of_template) -> None:
    job = app.cluster.service("job")
    template = replace(job.spec.task_template, **of_template)
    spec = replace(
        job.spec, labels={**job.spec.labels, **(labels or {})}, task_template=template
    )
    await app.operations.services.update(job.id, ServiceUpdate(spec=spec, version=job.version))


@with_app
async def test_changing_the_form_keeps_spec_and_history(app: SettingsApp):
    await app.deploy(LABELLED)
    first = app.cluster.service("job")
    for hours, text in enumerate((compose(), LABELLED), 1):
        assert (await app.deploy(text)).succeeded
        await asyncio.sleep(3600 - app.clock.now().timestamp() % 3600 + 30)
        job = app.cluster.service("job")
        assert (job.id, job.spec_version, job.spec) == (
            first.id,
            first.spec_version,
            first.spec,
        )
        assert history(app) == ["succeeded"] * hours
    await run(app)
    await asyncio.sleep(10)
    assert history(app) == ["succeeded"] * 3


@with_app
async def test_only_shoal_run_runs_a_manual_job(app: SettingsApp):
    more = "environment: {A: $A}\n    links: [web]"
    text = compose("{manual: true}", more=more)
    await app.set(A="1")
    assert (await app.deploy(text)).succeeded
    assert (await app.deploy(text.replace("v1", "v2"))).succeeded
    assert (await app.deploy(text, force_recreate=True)).succeeded
    assert (await app.deploy(text.replace("once", "job"), services=("job",))).succeeded
    assert (await app.rollback(1)).succeeded
    assert (await app.set(A="2")).succeeded
    with pytest.raises(FailedPrecondition, match="only `shoal run` runs the job"):
        await update(app, force_update=1 << 40)
    await asyncio.sleep(600)
    assert (tasks(app), history(app), app.env("job")) == ([], [], {"A": "2"})
    await run(app)
    await asyncio.sleep(10)
    assert history(app) == ["succeeded"]


@with_app
async def test_no_deploy_starts_a_cron_job(app: SettingsApp):
    text = compose("{schedule: ['@yearly']}", more="links: [web]")
    await app.deploy(text)
    await app.deploy(text.replace("v1", "v2"))
    await app.deploy(text, force_recreate=True)
    await app.deploy(text.replace("once", "job"), force_recreate=True)
    assert tasks(app) == []


@with_app
async def test_manual_false_leaves_the_job_to_its_schedules(app: SettingsApp):
    await app.deploy(compose("{manual: false, schedule: ['10 * * * *', '10,20 * * * *']}"))
    with pytest.raises(FailedPrecondition, match="only its schedule runs the job job"):
        await run(app)
    await asyncio.sleep(3600)
    assert history(app) == ["succeeded"] * 2


@with_app
async def test_job_is_loaded_like_a_service(app: SettingsApp):
    files = {
        "compose.yaml": """
include: [more/compose.yaml]
jobs:
  job:
    extends: {file: more/base.yaml, service: base}
    command: first
    secrets: [key]
  off: {image: once, profiles: [tools], triggers: {manual: true}}
secrets: {key: {file: key.txt}}
""",
        "compose.override.yaml": "jobs: {job: {command: second, triggers: {schedule: [$AT]}}}",
        "more/base.yaml": "jobs: {base: {image: once, env_file: a.env, triggers: {schedule:"
        " ['@daily']}}}",
        "more/compose.yaml": "jobs: {other: {build: ., triggers: {manual: true}}}",
        "more/a.env": "A=1",
        "key.txt": "hush",
    }
    project = await app.load(files, {"AT": "5 4 * * *"})
    assert project.services["other"]["build"]["context"].endswith("/more")
    assert list(project.inactive_services) == ["off"]
    assert list(review_document(project.document, "shop-1", "r.test")["services"]) == ["other"]
    assert (await app.deploy(project)).succeeded
    assert app.cluster.service("job").spec.labels[JOB_SCHEDULE] == "@daily; 5 4 * * *"
    assert (app.container("job").args, app.env("job")) == (("second",), {"A": "1"})
    assert app.secrets("job") == {"key": b"hush"}
    assert (await app.set(AT="6 4 * * *")).succeeded
    assert app.cluster.service("job").spec.labels[JOB_SCHEDULE] == "@daily; 6 4 * * *"


@with_app
async def test_editor_changes_a_job_and_shows_later_changes_in_it(app: SettingsApp):
    await app.deploy(compose())
    await edit(app, "0 * * * *", "5 * * * *")
    assert app.cluster.service("job").spec.labels[JOB_SCHEDULE] == "5 * * * *"
    with pytest.raises(InvalidArgument, match=r"^jobs\.job\.triggers\.schedule\[0\].cron: "):
        await edit(app, "5 * * * *", "soon")
    labels = {JOB_SCHEDULE: "CRON_TZ=Asia/Tokyo @daily concurrency=queue", JOB_MANUAL: "false"}
    await update(app, labels, container_spec=replace(app.container("job"), user="7"))
    source = editor_of(app).source()
    assert [notice.partition(",")[0] for notice in source.notices] == [
        "Changed since the file was written"
    ]
    shown = (await app.load({"compose.yaml": source.text})).services["job"]
    schedule = {"cron": "@daily", "timezone": "Asia/Tokyo", "concurrency": "queue"}
    assert (shown["user"], shown["triggers"]) == (
        "7",
        {"manual": False, "schedule": [schedule]},
    )


@with_app
async def test_job_gets_no_more_rights_than_a_service(app: SettingsApp):
    await app.deploy(compose(more="privileged: $ON"), shell={"ON": "true"})
    assert list(of_service(app.cluster.service("job").spec))
    guard = PathGuard(["FILE"], (), {}, Interpolator())
    with pytest.raises(InvalidArgument, match=r"jobs\.job\.env_file: a deployer has stored"):
        guard.tree({"jobs": {"job": {"env_file": "$FILE"}}}, {"FILE": "../other.env"})


@with_app
async def test_umask_is_read_like_a_yaml_number(app: SettingsApp):
    masks = {"027": "0027", "'027'": "0027", "'0o27'": "0027", "'18'": "0022", "0": "0000"}
    for written, mask in masks.items():
        await app.deploy(compose(more=f"umask: {written}"))
        assert app.cluster.service("job").spec.labels["shoal.run.umask"] == mask


UNNAMED = "{image: v1, networks: {default: {use_service_name_alias: false}}}"
AWAITS = "{image: v1, depends_on: {job: {condition: service_completed_successfully}}}"
REFUSALS = {
    compose("{}"): "line 6: jobs.job.triggers: give manual: true",
    compose("{schedule: '@daily'}"): "line 6: jobs.job.triggers.schedule: must be a list",
    compose("{schedule: ['@update']}"): r"line 6: jobs.job.triggers.schedule\[0\].cron: ",
    compose("{schedule: ['@daily; @hourly']}"): r"schedule\[0\].cron: .* not a valid",
    compose("{schedule: [{cron: '@daily', timezone: Mars}]}"): "timezone: there is no such",
    compose("{schedule: [{cron: '@daily', concurrency: allow}]}"): "give forbid or queue",
    compose("{manual: true, push: true}"): "line 6: jobs.job.triggers.push: unknown key",
    compose(more="env_file: gone.env"): r"line 7: jobs.job.env_file\[0\]: ",
    compose(more="umask: 089"): "line 7: jobs.job.umask: give an octal mask",
    compose(more="extends: web"): "line 7: jobs.job.extends: compose.yaml has no job web",
    compose(more="deploy: {mode: global}"): "jobs.job.deploy.mode: give replicated-job or",
    compose().replace("job:", "web:"): "line 4: jobs.web: web is also a service",
    compose().replace("{image: v1}", AWAITS): "services.web.depends_on.job: only its triggers",
    compose(more="depends_on: [first]\n  first: {image: once, triggers: {manual: true}}"): (
        "line 7: jobs.job.depends_on.first: only its triggers"
    ),
    compose(more="links: [web]").replace("{image: v1}", UNNAMED): "a link cannot override",
    WEB.replace("v1", "v1, triggers: {}"): "line 2: services.web.triggers: only a job has",
}


@with_app
async def test_generated_file_keeps_a_name_off_its_network(app: SettingsApp):
    await app.deploy(WEB.replace("{image: v1}", UNNAMED))
    web = app.cluster.service("web").spec
    (attachment,) = web.task_template.networks
    networks = (replace(attachment, target=f"{APP}_default"),)
    named = replace(web, task_template=replace(web.task_template, networks=networks))
    written = compose_document([named])["services"]["web"]["networks"]
    assert written == {"default": {"use_service_name_alias": False}}
    assert editor_of(app).source().notices == ()


@with_app
async def test_refusals_name_the_key_and_its_line(app: SettingsApp):
    async def deploy(text: str) -> None:
        project = await app.load({"compose.yaml": text})
        with project.sources.locating_errors():
            await app.deploy(project)

    for text, refusal in REFUSALS.items():
        with pytest.raises(InvalidArgument, match=refusal):
            await deploy(text)


@with_app
async def test_new_keys_wait_for_the_last_manager(app: SettingsApp):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(mixed_versions, "reported_version", lambda _: "0.8.0")
        assert (await app.deploy(LABELLED)).succeeded
        umask = WEB.replace("v1", "v1, umask: 0")
        for text in (compose(), LABELLED.replace("0 * * * *", "@manual"), umask):
            with pytest.raises((FailedPrecondition, InvalidArgument), match="upgrade m1, m2"):
                await app.deploy(text)
