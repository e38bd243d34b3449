"""An app's values are masked in the errors of its tasks, its problems and commands' output."""

import msgspec
import pytest

from manager.apps.message_masking import AppValues
from manager.apps.rollout.canary.task_output import failed_task, last_lines
from manager.dispatcher.status import Report, StatusWriter
from manager.monitoring import task_outputs
from manager.monitoring.problem_watch import ProblemWatch
from manager.monitoring.problems.facts import TaskOutput
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Prefix, Put
from shoal.model.apps.settings import AppSettings
from shoal.model.changes import Update
from shoal.model.errors import InvalidArgument
from shoal.model.logs.search import LogEntry, LogPage
from shoal.model.objects import ContainerStatus, NodeSession, TaskStatus
from shoal.model.states import TaskState
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.unit.manager.apps.app_cluster import APP

SHOP = """\
services:
  web:
    image: postgres:${TAG}
    command: ["${KEY}"]
    deploy: {restart_policy: {condition: none}}
"""


async def deployed(app: SettingsApp) -> None:
    await app.set(KEY="paid-for-key", TAG="16.4-alpine", PASSWORD="postgres")
    assert (await app.deploy(SHOP)).succeeded


def masked(app: SettingsApp, text: str) -> str:
    return AppValues(app.cluster.memory, app.operations.sealer, [APP]).masked(text)


async def fail(app: SettingsApp, error: str) -> TaskStatus:
    """Report the end of the task as its agent does; return the stored status."""
    manager = app.cluster.manager
    (task,) = map(manager.memory.task, app.cluster.running("web"))
    session = encode(NodeSession(manager=manager.operations.me, session="1"))
    stored = await manager.kv.txn((), (Put(keys.session_key(task.node_id).encode(), session),))
    await manager.memory.wait_for(stored.revision)
    status = TaskStatus(
        state=TaskState.FAILED,
        timestamp=app.clock.now(),
        err=error,
        container=ContainerStatus(container_id="c", exit_code=1),
    )
    writer = StatusWriter(manager.kv, manager.memory, manager.sealer)
    running = app.cluster.start(writer.run())
    await writer.store([Report(task.node_id, stored.revision, task.id, status)])
    running.cancel()
    return manager.memory.task(task.id).status


@with_app
async def test_task_error_is_stored_without_the_value_that_still_runs(app: SettingsApp):
    await deployed(app)
    await app.set(KEY="another-key", no_deploy=True)
    status = await fail(app, 'exec: "paid-for-key": executable file not found')
    assert status.err == 'exec: "${KEY}": executable file not found'
    activity = await app.cluster.manager.kv.range(Prefix(keys.DEATHS.encode()))
    assert "${KEY}" in str(activity)
    assert "paid-for-key" not in str(activity)


@with_app
async def test_value_that_viewers_see_in_the_image_stays(app: SettingsApp):
    await deployed(app)
    error = "No such image: postgres:16.4-alpine: 'postgres' is unknown"
    assert masked(app, error) == error


@with_app
async def test_unset_variable_and_secret_are_masked(app: SettingsApp):
    await deployed(app)
    await app.unset("KEY", no_deploy=True)
    await app.set_secret("web", api=b"sk_live_123456\n")
    assert masked(app, "paid-for-key sk_live_123456") == "${KEY} xxxxx"


@with_app
async def test_damaged_settings_do_not_block_a_status(app: SettingsApp):
    await deployed(app)
    record = app.cluster.memory.keyed(AppSettings, APP)
    await app.cluster.manager.write(
        Update(msgspec.structs.replace(record, sealed_text=bytes(40)))
    )
    assert (await fail(app, "task: non-zero exit (1)")).state is TaskState.FAILED


def test_problem_masks_the_output_that_it_quotes(monkeypatch):
    async def output(*_):
        return TaskOutput(logs=("invalid token paid-for-key",))

    monkeypatch.setattr(task_outputs.TaskOutputs, "_ask", output)

    @with_app
    async def test(app: SettingsApp):
        await deployed(app)
        await app.set_secret("web", api=b"sk_live_123456")
        await fail(app, "task: non-zero exit (1)")
        watch = ProblemWatch(app.operations, app.cluster.manager.agents, app.clock)
        (problem,) = (problem for problem in await watch.look() if problem.task_id)
        assert "after it wrote: invalid token ${KEY}" in problem.reason
        assert problem.logs == ("invalid token ${KEY}",)

    test()


@with_app
async def test_refused_compose_file_names_the_variable(app: SettingsApp):
    await app.set(KEY='it\'s "paid"\nfor')
    with pytest.raises(InvalidArgument, match=r"\$\{KEY\}") as raised:
        await app.deploy("services: {web: {image: a, stop_grace_period: '${KEY}'}}")
    assert "paid" not in str(raised.value)


WITH_FILES = """\
services:
  web:
    image: web:${TAG}
    env_file: web.env
    environment:
      MAPS: ${MAPS}
      DB_HOST: ${DB_HOST}
      DB_PORT: ${DB_PORT}
      CACHE: ${CACHE}
      DEBUG: ${DEBUG}
      MODE: ${MODE}
      FROM_CI: ${FROM_CI}
      ADMIN_PASSWORD: written-in-the-file
      GREETING: hello-everybody
    deploy: {restart_policy: {condition: none}}
"""
FILES = {
    ".env": "MAPS=a81f-77c2-maps\nDB_HOST=db-primary\nDB_PORT=5432\nDEBUG=true\n"
    "CACHE=cache.example.com\nMODE=production\nTAG=build-2027-01\n",
    "web.env": "HOOK=https://hooks.example.com/T01/B02/xyz\n",
}


async def deployed_with_files(app: SettingsApp) -> None:
    assert (await app.deploy(WITH_FILES, FILES, {"FROM_CI": "ci-0123456789"})).succeeded


@with_app
async def test_values_that_are_not_stored_are_masked(app: SettingsApp):
    await deployed_with_files(app)
    text = "a81f-77c2-maps ci-0123456789 https://hooks.example.com/T01/B02/xyz"
    assert masked(app, text) == "${MAPS} ${FROM_CI} ${HOOK}"
    assert masked(app, "login written-in-the-file") == "login ${ADMIN_PASSWORD}"
    status = await fail(app, 'exec: "a81f-77c2-maps": not found')
    assert status.err == 'exec: "${MAPS}": not found'


@with_app
async def test_plain_settings_stay_readable(app: SettingsApp):
    await deployed_with_files(app)
    text = (
        "web:build-2027-01 hello-everybody: host='db-primary' port=5432 debug=true"
        " mode=production cache.example.com"
    )
    assert masked(app, text) == text


@with_app
async def test_right_and_wrong_password_of_a_url_look_the_same(app: SettingsApp):
    await deployed_with_files(app)
    for password in ("written-in-the-file", "a-wrong-guess"):
        assert masked(app, f"amqp://shop:{password}@mq/1") == "amqp://shop:xxxxx@mq/1"


@with_app
async def test_output_of_a_failed_or_slow_task_is_masked_before_it_is_cut(app: SettingsApp):
    await deployed_with_files(app)
    (task,) = map(app.cluster.memory.task, app.cluster.running("web"))

    async def answer(*_):
        text = f"{'.' * 390}a81f-77c2-maps"
        line = LogEntry(time="", task="", host="", stream="stderr", level="", text=text)
        return 200, msgspec.json.encode(LogPage(lines=(line,)))

    expected = f"{'.' * 390}${{MAPS}}"
    assert await last_lines(app.operations, answer, task) == [("", expected)]
    assert (await failed_task(app.operations, answer, task)).log_lines[0] == expected
