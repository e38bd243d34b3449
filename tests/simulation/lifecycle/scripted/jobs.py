"""Histories for rule 4: a job runs as often as its owner expects."""

import asyncio

from msgspec.structs import replace

from tests.simulation.lifecycle.owner import Owner
from tests.simulation.lifecycle.project import (
    API,
    COMPLETED,
    DATABASE,
    HEALTHY,
    JOB,
    MIGRATION,
    STARTED,
    WORKER,
    File,
    changed,
    released,
    with_backend,
)
from tests.simulation.lifecycle.scripted.setting import SITE, history
from tests.simulation.releases.seen import Flaw

MIGRATED = {
    "db": DATABASE,
    "migrate": MIGRATION,
    "worker": replace(WORKER, depends_on={"migrate": COMPLETED}),
}


@history(nodes=2)
async def daemons_crash_under_a_job(owner: Owner) -> None:
    await owner.pause("n1")
    file = {
        "job": replace(JOB, work=60),
        "worker": replace(WORKER, depends_on={"job": COMPLETED}),
    }
    owner.meanwhile(owner.deploy(file))
    await owner.sees(lambda: owner.story.runs)
    await owner.activate("n1")
    await owner.suffer("crashed daemons", "n2", 40)


@history()
async def deploy_supersedes_a_running_job(owner: Owner) -> None:
    worker = replace(WORKER, depends_on={"job": COMPLETED})
    owner.meanwhile(owner.deploy(file := {"job": replace(JOB, work=60), "worker": worker}))
    await asyncio.sleep(5)
    await owner.deploy(released(file, "job", work=1))


@history(nodes=2)
async def job_is_deployed_again_while_its_daemons_are_down(owner: Owner) -> None:
    await owner.pause("n1")
    worker = replace(WORKER, depends_on={"job": COMPLETED})
    owner.meanwhile(owner.deploy(file := {"job": replace(JOB, work=90), "worker": worker}))
    await owner.sees(lambda: owner.story.runs)
    await owner.activate("n1")
    owner.meanwhile(owner.suffer("crashed daemons", "n2", 40))
    await asyncio.sleep(20)
    await owner.deploy(released(file, "job", work=1))


@history(nodes=2)
async def daemons_crash_under_a_seed_without_a_restart_policy(owner: Owner) -> None:
    await owner.pause("n1")
    await owner.deploy(file := {"seed": replace(JOB, restart="", work=60)})
    await owner.activate("n1")
    fault = owner.meanwhile(owner.suffer("crashed daemons", "n2", 45))
    await asyncio.sleep(20)
    await owner.deploy({**file, "worker": WORKER})
    await owner.status()
    await fault


@history()
async def app_is_restored_during_a_migration_job(owner: Owner) -> None:
    await owner.deploy(file := with_backend(SITE, "web", "db", DATABASE))
    await owner.back_up()
    file = released(file, "web", depends_on={"db": STARTED, "migrate": COMPLETED})
    owner.meanwhile(owner.deploy({**file, "migrate": replace(MIGRATION, work=90)}))
    await owner.sees_work_by("migrate", release=1)
    assert (await owner.restore("--no-backup")).says("is being deployed")
    await owner.stop()
    assert (await owner.restore("--no-backup")).exit_code == 0
    await owner.status()


@history()
async def app_is_restored_during_a_migration_that_nobody_awaits(owner: Owner) -> None:
    await owner.deploy(file := with_backend(SITE, "web", "db", DATABASE))
    await owner.back_up()
    await owner.deploy({**file, "migrate": replace(MIGRATION, work=90)})
    await owner.restore("--no-backup")
    assert len(owner.story.runs_of("migrate")) == 1


@history(nodes=2)
async def app_is_restored_while_a_replaced_run_is_unattended(owner: Owner) -> None:
    worker = replace(WORKER, node="n1", depends_on={"job": COMPLETED})
    file = {"db": replace(DATABASE, node="n1"), "job": JOB, "worker": worker}
    await owner.deploy(file)
    await owner.back_up()
    owner.meanwhile(owner.deploy(released(file, "job", work=300, node="n2")))
    await asyncio.sleep(6)
    owner.meanwhile(owner.suffer("crashed daemons", "n2", 90))
    await asyncio.sleep(20)
    stop = await owner.stop()
    assert stop.exit_code == 1
    assert stop.says("job may still run on n2")
    assert (await owner.restore("--no-backup")).says("shop_job may go on running on n2")


@history()
async def running_seed_is_updated(owner: Owner) -> None:
    await owner.deploy(file := {"seed": replace(JOB, work=60)})
    await owner.deploy(released(file, "seed", work=2))


@history(nodes=2)
async def node_of_a_running_seed_is_drained(owner: Owner) -> None:
    await owner.pause("n1")
    await owner.deploy({"seed": replace(JOB, work=60)})
    await owner.activate("n1")
    await owner.drain("n2")


@history(nodes=2)
async def daemons_crash_under_a_young_worker_without_a_restart_policy(owner: Owner) -> None:
    await owner.pause("n1")
    await owner.deploy({"worker": replace(WORKER, restart="")})
    await owner.activate("n1")
    await owner.suffer("crashed daemons", "n2", 20)
    assert len(owner.story.runs_of("worker")) == 2, "it fails over"


@history()
async def cron_job_fails(owner: Owner) -> None:
    await owner.deploy({"job": replace(JOB, is_cron=True, restart="", flaw=Flaw.CRASHES)})
    await owner.sees(lambda: owner.story.runs)
    await asyncio.sleep(25)


@history()
async def database_is_emptied(owner: Owner) -> None:
    await owner.deploy(MIGRATED)
    await owner.stop()
    await owner.remove_volumes()
    await owner.deploy(MIGRATED)


def _with_slow_api(file: File) -> File:
    file = changed(file, "migrate", depends_on={"db": HEALTHY, "api": HEALTHY})
    return {**file, "api": replace(API, start=40)}


async def _restore_meets(owner: Owner, file: File) -> None:
    """Try to restore while the deploy's migration waits for a slow service."""
    deploy = owner.meanwhile(owner.deploy(_with_slow_api(file)))
    await asyncio.sleep(8)
    assert (await owner.restore("--no-backup")).says("try again when that has ended")
    await deploy
    assert [command.exit_code for command in owner.story.commands_of("deploy")] == [0, 0]
    assert len(owner.story.runs_of("migrate")) == 2


@history()
async def restore_is_refused_during_the_deploy_of_an_emptied_database(owner: Owner) -> None:
    await owner.deploy(MIGRATED)
    await owner.back_up()
    await owner.stop()
    await owner.remove_volumes()
    await _restore_meets(owner, MIGRATED)


@history()
async def restore_is_refused_during_the_deploy_of_a_changed_migration(owner: Owner) -> None:
    await owner.deploy(MIGRATED)
    await owner.back_up()
    await _restore_meets(owner, released(MIGRATED, "migrate"))


@history()
async def restore_waits_for_the_abort_of_a_preview(owner: Owner) -> None:
    await owner.deploy(file := with_backend(SITE, "web", "db", DATABASE))
    await owner.back_up()
    await owner.deploy(released(file, "web"), "--preview")
    assert (await owner.restore()).says("shoal abort shop")
    await owner.abort()
    assert (await owner.restore()).exit_code == 0


@history()
async def job_is_restarted(owner: Owner) -> None:
    await owner.deploy({"seed": replace(JOB, restart="")})
    assert (await owner.restart("seed")).says("`shoal run shop/seed`")


@history()
async def one_of_three_workers_exits_with_0(owner: Owner) -> None:
    await owner.deploy({"worker": replace(WORKER, replicas=3, restart="", recycles=8)})
    await asyncio.sleep(5)
    await owner.scale("worker", 4)


@history()
async def seed_without_a_restart_policy_fails(owner: Owner) -> None:
    seed = replace(JOB, restart="", flaw=Flaw.CRASHES, depends_on={"db": STARTED})
    await owner.deploy({"db": DATABASE, "seed": seed})
    await asyncio.sleep(10)


@history()
async def deploy_of_a_stopped_app_skips_a_backend(owner: Owner) -> None:
    file = with_backend({**MIGRATED, **SITE}, "web", "api", API)
    file = changed(file, "api", depends_on={"migrate": COMPLETED})
    await owner.deploy(file)
    await owner.stop()
    deploy = await owner.deploy(released(file, "db", flaw=Flaw.CRASHES))
    assert deploy.says("service api", "Skipped")


@history()
async def deploy_comes_between_two_crashes_of_a_client(owner: Owner) -> None:
    site = changed(SITE, "web", is_impatient=True, volume="uploads")
    await owner.deploy(file := with_backend(site, "web", "db", replace(DATABASE, start=12)))
    await owner.drain("n1")
    await owner.sees(lambda: all(run.end for run in owner.story.runs))
    await owner.activate("n1")
    await owner.sees(lambda: owner.story.runs_of("web")[-1].exit_code)
    await owner.deploy(file)
