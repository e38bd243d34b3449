"""Which ended services each command runs again. The expectations do not read the table."""

import asyncio

import pytest

from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from tests.unit.manager.apps.app_cluster import after, project
from tests.unit.manager.apps.policies.test_late_one_shots import as_created_by_0_5
from tests.unit.manager.apps.test_stop_and_start import restart, scale, start, stop, tasks
from tests.unit.manager.apps.test_updates import deploy_files, update
from tests.unit.manager.backup.backed_up_apps import BackedUpApps, app_with, simulated

NO = {"restart": "no"}
CRON = {"mode": "replicated-job", "labels": {"shoal.job.schedule": "@yearly"}}
KINDS = {
    "server": NO,
    "byhand": NO,
    "failed": NO,
    "worker": NO,
    "old": NO,
    "young": NO,
    "declared": {"deploy": {"mode": "replicated-job"}},
    "converted": {"image": "once"},
    "awaited": {},
    "cron": {"deploy": CRON},
}
"""Each exists twice: on a broker without data, and with the ending `-data` on a database."""
SERVERS, JOBS = "server byhand failed", "declared converted awaited"
SERVICES = f"{SERVERS} worker old young"
STATELESS = f"worker young {JOBS}"
RUNS = {
    # command: the kinds that run again without data, and those that do on data
    "deploy": (f"{SERVERS} worker", SERVERS),
    "deploy changed": (f"{SERVICES} {JOBS}", f"{SERVICES} {JOBS}"),
    "deploy dependencies": (f"{SERVERS} {STATELESS}", SERVERS),
    "deploy only dependencies": (f"server byhand {STATELESS}", ""),
    "rollback": (f"{SERVERS} {STATELESS}", SERVERS),
    "update": (f"server byhand {STATELESS}", ""),
    "restart": (SERVICES, SERVICES),
    "start": (f"{SERVERS} worker young", SERVERS),
    "start named": (SERVICES, SERVICES),
    "stop, start": (f"{SERVERS} worker", SERVERS),
    "stop, deploy": (f"{SERVERS} worker", SERVERS),
    "scale": ("", ""),
    "restore": ("", "failed"),
}


def names(*kinds: str) -> list[str]:
    return [name for kind in kinds for name in (kind, f"{kind}-data")]


def shop(base: str = "1", kinds=KINDS, **settings) -> dict:
    database = app_with("db", image=f"db:{base}")
    services = {"broker": f"broker:{base}", **database["services"]}
    for port, name in enumerate(names(*kinds), 8000):
        kind, _, has_data = name.partition("-")
        services[name] = after("app", "db" if has_data else "broker") | KINDS[kind] | settings
        if kind == "server":
            services[name]["ports"] = [{"target": 80, "published": str(port)}]
    awaited = {"condition": "service_completed_successfully"}
    services["web"] = {"image": "web", "depends_on": dict.fromkeys(names("awaited"), awaited)}
    return database | project(**services)


async def with_ended_services(apps: BackedUpApps) -> None:
    cluster = apps.cluster
    cluster.completes_jobs = True
    await apps.deploy(shop("0", ("worker", "awaited")))
    await asyncio.sleep(700)
    await deploy_files(cluster, shop("0"))
    await deploy_files(cluster, shop("1"))
    for name in names("old"):
        await as_created_by_0_5(cluster, name)
    ends = {
        "failed": TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)"),
        "byhand": TaskStatus(state=TaskState.COMPLETE, message=Why.STOPPED_BY_HAND().text),
    }
    for name in names(*SERVICES.split()):
        (task,) = map(cluster.memory.task, cluster.running(name))
        status = ends.get(name.partition("-")[0], TaskStatus(state=TaskState.COMPLETE))
        await cluster.report(task, status)
    await asyncio.sleep(30)


async def give(apps: BackedUpApps, command: str) -> None:
    cluster = apps.cluster

    async def restore():
        await apps.schedule()
        await apps.back_up()
        await apps.restore()

    def update_dependencies():
        cluster.moved = {"broker": "newbroker", "db": "newdb"}
        return update(cluster)

    commands = {
        "deploy": lambda: cluster.deploy(shop()),
        "deploy changed": lambda: cluster.deploy(shop(command=["changed"])),
        "deploy dependencies": lambda: cluster.deploy(shop("2")),
        "deploy only dependencies": lambda: cluster.deploy(
            shop("2"), services=("broker", "db")
        ),
        "rollback": cluster.rollback,
        "update": update_dependencies,
        "restart": lambda: restart(cluster),
        "start": lambda: start(cluster),
        "start named": lambda: start(cluster, *names(*KINDS)),
        "stop": lambda: stop(cluster),
        "scale": lambda: scale(cluster, broker=2, **dict.fromkeys(names("server", "young"), 1)),
        "restore": restore,
    }
    verdict = await commands[command]()
    assert verdict is None or verdict.succeeded, verdict.summary


@pytest.mark.parametrize("commands", RUNS)
def test_command_runs_only_these_ended_services_again(commands: str) -> None:
    @simulated
    async def run(apps: BackedUpApps) -> None:
        await with_ended_services(apps)
        known = {task.id for task in apps.memory.tasks()}
        for command in commands.split(", "):
            await give(apps, command)
        await asyncio.sleep(60)
        ran = {
            name
            for name in names(*KINDS)
            if any(task.id not in known for task in tasks(apps.cluster, name))
        }
        without_data, on_data = RUNS[commands]
        assert ran == {*without_data.split(), *(f"{kind}-data" for kind in on_data.split())}

    run()
