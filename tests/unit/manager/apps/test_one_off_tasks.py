"""One-off tasks (`shoal run`), against the real control loop."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from manager.apps.api_views.job_runs import job_names, job_runs
from manager.apps.commands.runs import LEASE, Runs
from manager.apps.history.history_store import read_history
from manager.apps.services.drain_risks import drain_risks
from manager.apps.services.service_risks import stop_risks
from manager.orchestration.job_history.records import KEPT_RUNS, KEPT_TROUBLES
from manager.orchestration.services.one_off_tasks import KEPT_WITHOUT_CLIENT, decide
from shoal.model.api.apps.lifecycle import RunRequest
from shoal.model.apps.job_history import JobHistory
from shoal.model.apps.lifecycle import OneOff
from shoal.model.changes import Delete, Update
from shoal.model.errors import FailedPrecondition, NotFound
from shoal.model.objects import ContainerStatus, TaskStatus
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from shoal.model.volumes.locations import VolumeClaim
from tests.unit.manager.apps.app_cluster import APP, project, simulated
from tests.unit.manager.apps.test_stop_and_start import start, stop

DATA = {"volumes": {"data": {}}}
DB = {"image": "db", "volumes": [{"type": "volume", "source": "data", "target": "/data"}]}


def runs(cluster, app=APP):
    return Runs(cluster.manager.operations, cluster.manager.clock, app)


async def create(cluster, service, *command, **options):
    return await runs(cluster).create(RunRequest(service=service, command=command, **options))


@asynccontextmanager
async def followed(cluster, service):
    """Follow a run as its client's manager does; yield the list of its events."""
    events = []

    async def send(event):
        events.append(event)

    async with asyncio.TaskGroup() as group:
        following = group.create_task(runs(cluster).follow(service, send))
        yield events
        following.cancel()
    await asyncio.sleep(5)


def tasks(cluster, service):
    return cluster.memory.tasks_of_service(service.id)


def is_gone(cluster, service):
    return not (cluster.memory.service(service.id) or cluster.memory.all_keyed(OneOff))


@simulated
async def test_run_copies_the_service_without_anything_that_gets_requests(cluster):
    web = {
        "image": "web",
        "command": ["serve"],
        "environment": {"A": "1", "B": "2"},
        "secrets": [{"source": "key"}],
        "ports": [{"target": 80, "published": "8080"}],
        "healthcheck": {"test": ["CMD", "true"]},
        "shm_size": 1 << 30,
        "networks": {"default": {"aliases": ["www"], "ipv4_address": "10.7.0.9"}},
        "deploy": {
            "labels": {"shoal.ingress.host": "a.test:80", "traefik.enable": "true"},
            "resources": {"limits": {"memory": "9m"}, "reservations": {"memory": "8m"}},
        },
    }
    network = {"default": {"ipam": {"config": [{"subnet": "10.7.0.0/24"}]}}}
    shop = project(web=web) | {"secrets": {"key": {"content": "hush"}}, "networks": network}
    await cluster.deploy(shop)
    run = await create(cluster, "web", "migrate", env=("B=3",))
    origin, template = cluster.service("web").spec.task_template, run.spec.task_template
    container = template.container_spec
    assert (container.args, container.env) == (("migrate",), ("A=1", "B=3"))
    assert container.image == origin.container_spec.image
    assert container.secrets == origin.container_spec.secrets != ()
    assert container.healthcheck.test == ("NONE",)
    assert [(n.target, n.aliases, n.driver_opts) for n in template.networks] == [
        (origin.networks[0].target, (), {})
    ]
    assert not run.spec.endpoint_spec.ports
    assert "shoal.run.shm-size" in run.spec.labels
    assert not any("ingress" in label or "traefik" in label for label in run.spec.labels)
    assert template.resources.limits == origin.resources.limits
    assert template.resources.reservations.memory_bytes == 0
    assert (cluster.versions(), read_history(cluster.memory, APP).current_number) == (
        {1: "deployed"},
        1,
    )
    assert not (await cluster.deploy(shop)).changed


@simulated
async def test_run_waits_for_its_client_and_is_removed_when_the_client_leaves(cluster):
    await cluster.deploy(project(task={"image": "job", "restart": "no"}))
    run = await create(cluster, "task")
    async with followed(cluster, run) as events:
        await asyncio.sleep(3 * LEASE.total_seconds())
        assert [task.desired_state for task in tasks(cluster, run)] == [TaskState.READY]
        with pytest.raises(NotFound):
            await runs(cluster, "blog").start(run.id)
        await runs(cluster).start(run.id)
        await asyncio.sleep(60)
        assert events[-1].exit_code == 0
        assert len(tasks(cluster, run)) == 1
    assert is_gone(cluster, run)


@simulated
async def test_run_ends_with_its_lease_when_the_manager_of_its_client_dies(cluster):
    await cluster.deploy(project(web="web"))
    run = await create(cluster, "web")
    await runs(cluster).start(run.id)
    await asyncio.sleep(LEASE.total_seconds() - 10)
    assert [task.status.state for task in tasks(cluster, run)] == [TaskState.RUNNING]
    await asyncio.sleep(20)
    assert is_gone(cluster, run)
    assert not tasks(cluster, run)


@simulated
async def test_started_run_without_a_terminal_outlives_its_client_and_its_lease(cluster):
    await cluster.deploy(project(web="web"))
    unstarted = await create(cluster, "web", outlives_client=True)
    async with followed(cluster, unstarted):
        await asyncio.sleep(10)
    assert is_gone(cluster, unstarted)
    run = await create(cluster, "web", outlives_client=True)
    async with followed(cluster, run):
        await runs(cluster).start(run.id)
        await asyncio.sleep(10)
    await asyncio.sleep(3 * LEASE.total_seconds())
    assert [task.status.state for task in tasks(cluster, run)] == [TaskState.RUNNING]


@simulated
async def test_result_of_a_run_that_lost_its_client_stays_for_an_hour(cluster):
    await cluster.deploy(project(task={"image": "job", "restart": "no"}))
    run = await create(cluster, "task", outlives_client=True)
    async with followed(cluster, run):
        await runs(cluster).start(run.id)
        await asyncio.sleep(60)
    await asyncio.sleep(3400)
    [task] = tasks(cluster, run)
    assert task.status.state is TaskState.COMPLETE
    later = task.status.timestamp + KEPT_WITHOUT_CLIENT
    [removal] = decide(cluster.memory, run.id, later, cluster.manager.operations.ids).groups
    assert [type(change) for change in removal.changes] == [Delete]


@simulated
async def test_failed_detached_run_is_not_repeated_and_stays_for_an_hour(cluster):
    await cluster.deploy(project(web={"image": "crash", "deploy": {"replicas": 0}}))
    run = await create(cluster, "web", detach=True)
    async with followed(cluster, run) as events:
        await asyncio.sleep(30)
    [task] = tasks(cluster, run)
    assert (events[-1].task_id, task.status.state) == (task.id, TaskState.FAILED)
    await asyncio.sleep(3400)
    assert not is_gone(cluster, run)
    later = task.status.timestamp + KEPT_WITHOUT_CLIENT
    [removal] = decide(cluster.memory, run.id, later, cluster.manager.operations.ids).groups
    assert Delete(cluster.memory.service(run.id)) in removal.changes


@simulated
async def test_run_on_a_drained_node_is_reported_and_not_repeated(cluster):
    await cluster.deploy(project(web="web"))
    run = await create(cluster, "web")
    async with followed(cluster, run) as events:
        await runs(cluster).start(run.id)
        await asyncio.sleep(10)
        node = cluster.memory.node(tasks(cluster, run)[0].node_id)
        drained = replace(node, spec=replace(node.spec, availability="drain"))
        await cluster.manager.write(Update(drained))
        await asyncio.sleep(10)
    assert events[-1].error == f"the task was stopped: node {node.hostname} is drained"
    assert len({event.task_id for event in events} - {""}) == 1


@simulated
async def test_run_without_a_suitable_node_fails_with_the_reason(cluster):
    placement = {"replicas": 0, "placement": {"constraints": ["node.labels.gpu==yes"]}}
    await cluster.deploy(project(web={"image": "web", "deploy": placement}))
    run = await create(cluster, "web")
    async with followed(cluster, run) as events:
        await asyncio.sleep(30)
    assert "constraint node.labels.gpu==yes" in events[-1].error
    assert is_gone(cluster, run)


@simulated
async def test_run_gets_the_volume_of_the_service_on_its_node_and_claims_nothing(cluster):
    named = {"volumes": {"data": {"name": "{{.Service.Name}}-{{.Task.Slot}}"}}}
    await cluster.deploy(project(db=DB) | named)
    [claim] = cluster.memory.all_keyed(VolumeClaim)
    for _ in ("running", "stopped"):
        run = await create(cluster, "db", "ls", detach=True)
        await asyncio.sleep(10)
        [task] = tasks(cluster, run)
        assert task.node_id == claim.node_id
        assert [mount.source for mount in task.spec.container_spec.mounts] == ["shop_db-1"]
        await stop(cluster)
    assert list(cluster.memory.all_keyed(VolumeClaim)) == [claim]
    await cluster.remover.remove()
    assert not cluster.memory.services()


@simulated
async def test_run_starts_no_second_server_on_the_data(cluster):
    await cluster.deploy(project(db={**DB, "command": ["serve", "/data"]}) | DATA)
    for command in ((), ("serve", "/data"), ("-c", "fsync=off"), ("/usr/bin/postgres",)):
        with pytest.raises(FailedPrecondition, match="a second time on volume shop_data"):
            await create(cluster, "db", *command)
    with pytest.raises(FailedPrecondition):
        await create(cluster, "db", entrypoint=("mysqld",))
    await create(cluster, "db", "psql", "-h", "db")
    await create(cluster, "db", entrypoint=("sh",))
    bare = await create(cluster, "db", no_volumes=True)
    assert not bare.spec.task_template.container_spec.mounts

    await stop(cluster)
    server = await create(cluster, "db", "postgres", "--single", detach=True)
    await asyncio.sleep(5)
    with pytest.raises(FailedPrecondition, match="a second time"):
        await create(cluster, "db", "postgres")
    assert server.spec.name in (await start(cluster)).failures[0].message
    changed = project(db={**DB, "image": "db:2"}) | DATA
    assert server.spec.name in (await cluster.deploy(changed)).failures[0].message
    assert not cluster.running("db")
    await cluster.manager.operations.services.remove(server.id)
    assert "it is stopping, so try again" in (await start(cluster)).failures[0].message
    await asyncio.sleep(5)
    assert (await start(cluster)).succeeded


def history_of(cluster, name):
    return job_runs(cluster.memory, APP, name, cluster.manager.clock.now(), str)


@simulated
async def test_history_of_a_server_keeps_the_result_of_a_run_that_lost_its_client(cluster):
    await cluster.deploy(project(web="web"))
    assert job_names(cluster.memory, APP) == []
    run = await create(cluster, "web", "migrate", "--password=hush", outlives_client=True)
    async with followed(cluster, run):
        await runs(cluster).start(run.id)
        await asyncio.sleep(10)
    [task] = tasks(cluster, run)
    container = ContainerStatus(container_id="c", exit_code=3)
    failed = TaskStatus(state=TaskState.FAILED, err=Why.EXITED(3).text, container=container)
    await cluster.report(task, failed, delay=60)
    await asyncio.sleep(KEPT_WITHOUT_CLIENT.total_seconds() + 60)
    assert is_gone(cluster, run)
    history = history_of(cluster, "web")
    [entry] = history.runs
    [result] = entry.tasks
    assert (job_names(cluster.memory, APP), history.is_removed) == (["web"], False)
    assert (entry.trigger, entry.state, result.exit_code) == ("shoal run", "failed", 3)
    assert f"{APP}_{result.name}".startswith(f"{run.spec.name}.")
    assert 60 < (result.ended_at - result.started_at).total_seconds() < 80
    assert "hush" not in repr(cluster.memory.all_keyed(JobHistory))


@simulated
async def test_history_does_not_quote_a_command_that_could_not_start(cluster):
    await cluster.deploy(project(web="web"))
    error = 'exec: "mysql -phush": executable file not found in $PATH'
    cluster.start_fault = lambda _: TaskStatus(state=TaskState.FAILED, err=error)
    await create(cluster, "web", "mysql -phush", detach=True)
    await asyncio.sleep(10)
    [entry] = history_of(cluster, "web").runs
    assert (entry.state, entry.tasks[0].reason) == ("failed", "it could not be started")
    assert "hush" not in repr(cluster.memory.all_keyed(JobHistory))


@simulated
async def test_history_of_many_runs_at_once_is_bounded_and_settles(cluster):
    await cluster.deploy(project(web="web"))
    for _ in range(KEPT_RUNS + KEPT_TROUBLES + 2):
        await create(cluster, "web", "work", detach=True)
        await asyncio.sleep(2)
    numbers = [entry.number for entry in history_of(cluster, "web").runs]
    assert numbers == list(range(3, KEPT_RUNS + KEPT_TROUBLES + 3))


@simulated
async def test_ending_a_run_or_its_database_needs_consent(cluster):
    def ending(name):
        return [risk.kind for risk in stop_risks(cluster.memory, [cluster.service(name)])]

    cache = DB | {"volumes": [{"type": "volume", "source": "cache", "target": "/data"}]}
    web = {"image": "web", "depends_on": {"db": {"condition": "service_started"}}}
    volumes = {"volumes": {"data": {}, "cache": {}}}
    await cluster.deploy(project(db=DB, cache=cache, web=web) | volumes)
    run = await create(cluster, "web", "migrate", detach=True)
    await asyncio.sleep(10)
    (task,) = tasks(cluster, run)
    assert (ending("db"), ending("web"), ending("cache")) == (["migration-ended"], [], [])
    assert not stop_risks(cluster.memory, [run])  # whoever names it means to end it
    risks = drain_risks(cluster.memory, cluster.memory.node(task.node_id))
    (risk,) = (risk for risk in risks if risk.kind == "migration-ended")
    assert f"`shoal app stop {run.spec.name}`" in risk.message
    await cluster.manager.write(Delete(cluster.memory.service(run.id)))
    await asyncio.sleep(10)
    assert ending("db") == []
    await create(cluster, "db", "psql", detach=True)  # it names no database
    await asyncio.sleep(10)
    assert ending("db") == ending("cache") == ["migration-ended"]


@simulated
async def test_run_in_an_app_without_data_holds_up_no_drain(cluster):
    await cluster.deploy(project(web={"image": "web"}))
    run = await create(cluster, "web", "report", detach=True)
    await asyncio.sleep(10)
    (task,) = tasks(cluster, run)
    assert task.status.state is TaskState.RUNNING
    assert not drain_risks(cluster.memory, cluster.memory.node(task.node_id))
