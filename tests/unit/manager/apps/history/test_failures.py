"""A failed version keeps its reason and its last lines."""

import asyncio
from contextlib import asynccontextmanager

import msgspec
from msgspec.structs import replace

from manager.apps.api_views.history import shown_failures
from manager.apps.history.failures import masked_and_bounded
from manager.apps.rollout.reporting.failure_records import recording_failure
from manager.monitoring.problems.facts import TaskOutput
from manager.monitoring.task_outputs import TaskOutputs
from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.apps.records import VersionNote
from shoal.model.changes import Update
from shoal.model.objects import ContainerStatus, TaskStatus
from shoal.model.rollouts import AppRollout, VersionFailure
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import APP, EXIT, project, simulated
from tests.unit.manager.apps.test_stop_and_start import scale

CRASH = TaskStatus(
    state=TaskState.FAILED,
    err="task: non-zero exit (1)",
    container=ContainerStatus(container_id="c1", exit_code=1),
)


def failures(cluster, is_viewer=False):
    return shown_failures(cluster.memory, APP, str, is_viewer=is_viewer)


@asynccontextmanager
async def controller(cluster, *lines):
    """Run the leader's controller. Without lines, no node answers."""

    async def ask(*_):
        if not lines:
            raise TimeoutError
        return TaskOutput(logs=lines)

    original, TaskOutputs._ask = TaskOutputs._ask, ask
    running = cluster.start(cluster.manager.run_row("failed versions"))
    try:
        yield
    finally:
        running.cancel()
        TaskOutputs._ask = original


async def deploy_crash(cluster):
    assert (await cluster.deploy(project(web="web"))).succeeded
    cluster.start_fault = lambda task: (
        CRASH if "crash" in task.spec.container_spec.image else None
    )
    assert not (await cluster.deploy(project(web="crash"))).succeeded


@simulated
async def test_reason_outlasts_the_next_rollout_and_a_later_leader_adds_the_lines(cluster):
    await deploy_crash(cluster)
    assert (await cluster.deploy(project(web="web:2"))).succeeded
    assert EXIT in failures(cluster)[2].services[0].message
    async with controller(cluster, "no database"):
        await asyncio.sleep(5)
    assert failures(cluster).keys() == {2}
    assert failures(cluster)[2].services[0].log_lines == ("no database",)


@simulated
async def test_silent_node_is_named_as_the_cause_of_missing_lines(cluster):
    async with controller(cluster):
        await deploy_crash(cluster)
        await asyncio.sleep(90)
    assert "did not answer" in failures(cluster)[2].services[0].outcome


@simulated
async def test_service_that_fails_after_its_deploy_gives_its_version_a_reason(cluster):
    cluster.start_fault = lambda _: CRASH
    async with controller(cluster, "no such table"):
        idle = project(web={"image": "a", "deploy": {"replicas": 0}})
        assert (await cluster.deploy(idle)).succeeded
        await scale(cluster, web=1)
        await asyncio.sleep(60)
        assert cluster.versions() == {1: "failed"}
        assert failures(cluster)[1].services[0].log_lines == ("no such table",)
        cluster.start_fault = lambda _: None
        await asyncio.sleep(400)
    assert cluster.versions() == {1: "deployed"}
    assert not cluster.memory.all_keyed(VersionFailure)


@simulated
async def test_viewer_reads_nothing_of_a_deploy_from_git(cluster):
    await deploy_crash(cluster)
    assert failures(cluster, is_viewer=True)[2].services
    note = cluster.memory.keyed(VersionNote, f"{APP}/2")
    await cluster.manager.write(Update(replace(note, person=f"git:{APP}")))
    rollout = cluster.memory.keyed(AppRollout, APP)
    sealer, now = cluster.manager.operations.sealer, cluster.manager.clock.now()
    await cluster.manager.write(*recording_failure(cluster.memory, sealer, rollout, now))
    assert failures(cluster)[2].services
    assert not failures(cluster, is_viewer=True)[2].services


@simulated
async def test_records_end_with_their_versions_and_their_app(cluster):
    async with controller(cluster, "line"):
        await deploy_crash(cluster)
        for number in range(12):
            await cluster.deploy(project(web=f"crash:{number}"))
        await asyncio.sleep(5)
        failed = {number for number, state in cluster.versions().items() if state == "failed"}
        assert 2 not in failed
        assert len(cluster.memory.all_keyed(VersionFailure)) == len(failed)
        await cluster.remover.remove()
        await asyncio.sleep(5)
    assert not cluster.memory.all_keyed(VersionFailure)


def test_record_is_masked_before_it_is_cut_to_its_size():
    text = f"{'𝕏' * 248}hunter2hunter2{'𝕏' * 5000}"
    service = ServiceFailure(service="web", message=text, log_lines=(text,) * 20)
    record = VersionFailure(id="", source="edit", summary=text, services=(service,) * 50)
    kept = masked_and_bounded(record, lambda text: text.replace("hunter2hunter2", "***"))
    encoded = msgspec.json.encode(kept)
    assert len(encoded) < 32 << 10
    assert b"hunt" not in encoded
