"""Short histories, each of which has once broken a rule."""

import asyncio
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from tests.simulation.lifecycle.owner import Owner
from tests.simulation.lifecycle.project import (
    API,
    COMPLETED,
    DATABASE,
    JOB,
    MIGRATION,
    STARTED,
    WEB,
    WORKER,
    File,
    behind_proxy,
    changed,
    moved_to_network,
    released,
    renamed,
    with_alias,
    with_backend,
    with_sidecar,
    without,
)
from tests.simulation.lifecycle.rules.new_before_old import REPAIR
from tests.simulation.lifecycle.run import History
from tests.simulation.lifecycle.story import NEW_LEADER
from tests.simulation.releases.seen import Flaw
from tests.simulation.world import Size

Script = Callable[[Owner], Awaitable[None]]
HISTORIES: dict[str, History] = {}

SITE = {"web": WEB}
SHOP = with_backend(SITE, "web", "api", API)
WIKI = {"web": replace(WEB, volume="data", has_check=True, work=1)}
"""A server that migrates its own volume at the first start of each release."""


def history(nodes: int = 1, managers: int = 1) -> Callable[[Script], Script]:
    def add(script: Script) -> Script:
        HISTORIES[script.__name__] = History(script, Size(nodes, managers))
        return script

    return add


# -- rule 1


@history()
async def release_with_a_volume_answers_500(owner: Owner) -> None:
    await owner.deploy(file := changed(SITE, "web", volume="uploads"))
    await owner.deploy(released(file, "web", flaw=Flaw.ERRORS))


@history()
async def network_of_the_backend_is_forgotten(owner: Owner) -> None:
    await owner.deploy(SHOP)
    await owner.deploy(released(SHOP, "api", flaw=Flaw.NO_NETWORK))


@history()
async def rename_leaves_an_orphan(owner: Owner) -> None:
    await owner.deploy(SITE)
    await owner.deploy(released(renamed(SITE, "web", "site"), "site"))


@history(nodes=2)
async def deploy_while_shoal_is_stopped_on_the_databases_node(owner: Owner) -> None:
    site = changed(SITE, "web", node="n1")
    await owner.deploy(file := with_backend(site, "web", "db", replace(DATABASE, node="n2")))
    fault = owner.meanwhile(owner.suffer("stopped daemons", "n2", 50))
    await asyncio.sleep(20)
    await owner.deploy(released(file, "web"), "--no-canary")
    await fault


@history()
async def owner_of_a_sidecar_gets_a_second_replica(owner: Owner) -> None:
    await owner.deploy(file := with_sidecar(SITE, "web"))
    await owner.deploy(changed(file, "web", replicas=2))


@history()
async def release_adds_a_sidecar(owner: Owner) -> None:
    await owner.deploy(SITE)
    await owner.deploy(with_sidecar(released(SITE, "web"), "web"))


@history()
async def client_exits_until_its_updated_database_listens(owner: Owner) -> None:
    client = {"api": replace(API, has_check=False, is_impatient=True, start=2)}
    await owner.deploy(
        file := with_backend(client, "api", "db", replace(DATABASE, has_check=False))
    )
    await owner.deploy(released(released(file, "db", start=12), "api"))


@history()
async def stopped_client_is_updated_and_exits_until_its_database_listens(owner: Owner) -> None:
    database = replace(DATABASE, has_check=False, start=12)
    site = changed(SITE, "web", is_impatient=True)
    await owner.deploy(file := with_backend(site, "web", "db", database))
    await owner.stop()
    await owner.deploy(released(file, "web"))


@history()
async def app_is_stopped_and_started(owner: Owner) -> None:
    await owner.deploy(with_backend(SHOP, "api", "db", DATABASE))
    await owner.stop()
    await owner.start()


@history(nodes=3, managers=3)
async def database_is_restored_under_a_new_leader(owner: Owner) -> None:
    await owner.deploy(with_backend(SHOP, "api", "db", DATABASE))
    await owner.back_up()
    await owner.set_variable("api", 1)
    restore = owner.meanwhile(owner.restore())
    await asyncio.sleep(3)
    await owner.suffer(NEW_LEADER, "", 3)
    await restore


@history()
async def restore_brings_a_schema_that_is_too_old(owner: Owner) -> None:
    await owner.deploy(file := with_backend(SITE, "web", "db", DATABASE))
    await owner.back_up()
    file = released(file, "web", schema=1, depends_on={"db": STARTED, "migrate": COMPLETED})
    await owner.deploy({**file, "migrate": MIGRATION}, "--no-canary")
    await owner.restore("--no-backup")


@history(nodes=2)
async def databases_node_is_removed_and_its_backup_restored(owner: Owner) -> None:
    await owner.pause("n1")
    await owner.deploy(with_backend(SITE, "web", "db", DATABASE))
    await owner.activate("n1")
    await owner.back_up()
    await owner.remove_node("n2")
    await owner.restore("--lost")


@history()
async def url_that_a_failed_move_has_kept_answers_500(owner: Owner) -> None:
    await owner.deploy(SITE)
    await owner.deploy(behind_proxy(SITE, "web", "edge", flaw=Flaw.CRASHES))
    await owner.deploy(behind_proxy(SITE, "web", "edge", flaw=Flaw.ERRORS))


# -- rule 2


@history()
async def service_is_renamed_and_rolled_back(owner: Owner) -> None:
    await owner.deploy(SITE)
    await owner.deploy(renamed(SITE, "web", "site"), "--remove-orphans")
    await owner.rollback()


@history()
async def renamed_service_crashes(owner: Owner) -> None:
    await owner.deploy(SITE)
    file = released(renamed(SITE, "web", "site"), "site", flaw=Flaw.CRASHES)
    await owner.deploy(file, "--remove-orphans")
    await asyncio.sleep(REPAIR)


@history()
async def domain_moves_to_a_proxy(owner: Owner) -> None:
    await owner.deploy(SITE)
    await owner.deploy(behind_proxy(SITE, "web", "edge", start=4))


@history()
async def domain_moves_to_a_proxy_and_its_old_service_is_updated(owner: Owner) -> None:
    await owner.deploy(SITE)
    await owner.deploy(behind_proxy(released(SITE, "web", start=3), "web", "edge", start=4))


@history()
async def sidecar_is_updated_and_dropped(owner: Owner) -> None:
    await owner.deploy(file := with_sidecar(SITE, "web"))
    await owner.deploy(file := released(file, "side", start=2))
    await owner.deploy(without(file, "side"), "--remove-orphans")


@history()
async def owner_of_a_sidecar_is_renamed(owner: Owner) -> None:
    await owner.deploy(file := with_sidecar(SHOP, "api"))
    await owner.deploy(renamed(file, "api", "backend"), "--remove-orphans")


@history()
async def owner_of_a_sidecar_changes_its_port_and_drops_a_backend(owner: Owner) -> None:
    await owner.deploy(file := with_sidecar(SHOP, "web"))
    await owner.deploy(released(without(file, "api"), "web", port=8080), "--remove-orphans")


@history()
async def backend_moves_to_another_network(owner: Owner) -> None:
    await owner.deploy(SHOP)
    await owner.deploy(moved_to_network(SHOP, "api", "back"))


@history()
async def backend_moves_and_frontend_crashes(owner: Owner) -> None:
    await owner.deploy(SHOP)
    await owner.deploy(
        released(moved_to_network(SHOP, "api", "back"), "web", flaw=Flaw.CRASHES)
    )
    await asyncio.sleep(REPAIR)


@history()
async def alias_is_renamed_under_a_preview(owner: Owner) -> None:
    await owner.deploy(file := with_alias(SHOP, "api", "old"))
    await owner.deploy(with_alias(file, "api", "new"), "--preview")
    await owner.promote()


@history()
async def canary_fails_like_the_old_version(owner: Owner) -> None:
    await owner.deploy(SHOP)
    await owner.deploy(released(released(SHOP, "api", flaw=Flaw.ERRORS), "web"))


@history()
async def backend_without_a_health_check_is_updated(owner: Owner) -> None:
    api = replace(API, has_check=False, start=3)
    await owner.deploy(file := with_backend(SITE, "web", "api", api))
    await owner.deploy(changed(file, "api", variable=1))


@history()
async def backend_without_a_health_check_gets_a_sidecar(owner: Owner) -> None:
    api = replace(API, has_check=False, start=3)
    await owner.deploy(file := with_backend(SITE, "web", "api", api))
    await owner.deploy(with_sidecar(file, "api"))


@history()
async def port_behind_a_published_one_changes(owner: Owner) -> None:
    await owner.deploy(file := changed(SITE, "web", domain="", published=8000, has_check=True))
    await owner.deploy(released(file, "web", port=8080))


@history()
async def service_becomes_global(owner: Owner) -> None:
    await owner.deploy(SITE)
    await owner.deploy(changed(SITE, "web", replicas=0), dry_run=True)


@history()
async def service_becomes_global_and_crashes(owner: Owner) -> None:
    await owner.deploy(SITE)
    await owner.deploy(released(SITE, "web", replicas=0, flaw=Flaw.CRASHES))
    await asyncio.sleep(REPAIR)


@history()
async def service_with_a_volume_and_a_published_port_is_updated(owner: Owner) -> None:
    await owner.deploy(file := changed(SITE, "web", volume="uploads", published=8000))
    await owner.deploy(released(file, "web"), dry_run=True)


@history(nodes=2)
async def node_with_both_replicas_is_drained(owner: Owner) -> None:
    await owner.pause("n1")
    await owner.deploy(changed(SITE, "web", replicas=2, order="stop-first", start=3))
    await owner.activate("n1")
    await owner.drain("n2")
    await asyncio.sleep(5)


@history()
async def two_updates_need_the_same_room(owner: Owner) -> None:
    mailer = replace(WORKER, image="mailer", memory=3)
    await owner.deploy(file := {"worker": replace(WORKER, memory=3), "mailer": mailer})
    await owner.deploy(changed(changed(file, "worker", memory=5), "mailer", memory=5))


@history()
async def health_check_fails_on_a_paused_node(owner: Owner) -> None:
    await owner.deploy({"api": replace(API, sickens=25)})
    await owner.pause("n1")
    await asyncio.sleep(25)


@history()
async def new_backend_is_still_starting_when_the_next_deploy_comes(owner: Owner) -> None:
    await owner.deploy(SITE)
    file = with_backend(SITE, "web", "api", replace(API, start=8))
    owner.meanwhile(owner.deploy(file := changed(file, "web", depends_on={"api": STARTED})))
    await asyncio.sleep(2)
    await owner.deploy(released(file, "web"), "--no-canary")


@history()
async def backend_is_dropped_while_it_keeps_its_old_network(owner: Owner) -> None:
    await owner.deploy(SHOP)
    owner.meanwhile(owner.deploy(file := moved_to_network(SHOP, "api", "back")))
    await asyncio.sleep(4)
    await owner.deploy(without(file, "api"), "--remove-orphans")


@history()
async def deploy_comes_while_a_database_with_a_kept_alias_restarts(owner: Owner) -> None:
    file = with_backend(SITE, "web", "db", replace(DATABASE, start=3))
    await owner.deploy(file := with_alias(file, "db", "old"))
    await owner.deploy(file := with_alias(file, "db", "new"), "--preview")
    owner.meanwhile(owner.deploy(file := released(file, "db")))
    await asyncio.sleep(2)
    await owner.deploy(released(file, "web", start=12), "--no-canary")


@history()
async def rollback_gives_the_domain_to_a_stopped_orphan(owner: Owner) -> None:
    await owner.deploy(SITE)
    await owner.stop()
    await owner.deploy(renamed(SITE, "web", "site"))
    await owner.rollback()


@history(nodes=2)
async def global_backend_without_a_health_check_gets_another_node(owner: Owner) -> None:
    api = replace(API, has_check=False, replicas=0, start=3)
    await owner.deploy(with_backend(changed(SITE, "web", node="n1"), "web", "api", api))
    await owner.drain("n2")
    await owner.activate("n2")


@history()
async def two_updates_count_on_the_same_room(owner: Owner) -> None:
    worker = replace(WORKER, memory=4, order="stop-first")
    await owner.deploy(file := {"worker": worker, "mailer": replace(worker, image="mailer")})
    await owner.deploy(changed(changed(file, "worker", memory=6), "mailer", memory=6))


@history(nodes=2)
async def two_services_swap_their_full_nodes(owner: Owner) -> None:
    worker = replace(WORKER, memory=6, order="stop-first", node="n1")
    mailer = replace(worker, image="mailer", node="n2")
    await owner.deploy(file := {"worker": worker, "mailer": mailer})
    swap = await owner.deploy(changed(changed(file, "worker", node="n2"), "mailer", node="n1"))
    assert swap.exit_code == 0, swap.result


@history(nodes=2)
async def sidecar_is_dropped_while_its_owner_waits_for_it(owner: Owner) -> None:
    await owner.deploy(file := with_sidecar(SITE, "web"))
    file = released(released(file, "side", start=20), "web", port=8080)
    owner.meanwhile(owner.deploy(file))
    await asyncio.sleep(8)
    await owner.deploy(without(file, "side"), "--remove-orphans", "--no-canary")
    owner.world.must_rest = True


@history()
async def deploy_comes_while_a_client_joins_its_backends_new_network(owner: Owner) -> None:
    await owner.deploy(file := changed(SHOP, "web", start=15))
    owner.meanwhile(owner.deploy(file := moved_to_network(file, "api", "back"), "--no-canary"))
    await asyncio.sleep(8)
    await owner.deploy({**file, "worker": WORKER})


# -- rule 3


@history(nodes=2)
async def node_loses_power_during_a_migration(owner: Owner) -> None:
    await owner.deploy(file := changed(WIKI, "web", node="n2"))
    owner.meanwhile(owner.deploy(released(file, "web", work=60)))
    await owner.sees_work_by("web", release=2)
    await owner.suffer("power cut", "n2", 35)
    await asyncio.sleep(10)


@history(nodes=2)
async def node_is_drained_during_a_migration(owner: Owner) -> None:
    await owner.deploy(file := changed(WIKI, "web", node="n2"))
    owner.meanwhile(owner.deploy(released(file, "web", work=60)))
    await owner.sees_work_by("web", release=2)
    await owner.drain("n2")
    await asyncio.sleep(30)
    await owner.activate("n2")
    await asyncio.sleep(10)


@history()
async def restart_during_an_import(owner: Owner) -> None:
    owner.meanwhile(owner.deploy({"db": replace(DATABASE, work=60)}))
    await owner.sees_work_by("db", release=1)
    await owner.restart()
    await owner.status()


@history()
async def scale_during_a_migration(owner: Owner) -> None:
    site = changed(SITE, "web", work=1, database="db", domain="", has_check=True)
    await owner.deploy(file := with_backend(site, "web", "db", DATABASE))
    owner.meanwhile(owner.deploy(released(file, "web", work=15)))
    await owner.sees_work_by("web", release=2)
    await owner.scale("web", 2)


def _with_migrating_server(**changes: object) -> File:
    site = changed(SITE, "web", work=1, database="db", has_check=True, **changes)
    return with_backend(site, "web", "db", replace(DATABASE, node="n1"))


@history()
async def release_migrates_and_gets_more_replicas(owner: Owner) -> None:
    await owner.deploy(file := _with_migrating_server(domain=""))
    owner.meanwhile(owner.deploy(released(file, "web", work=15, replicas=3)))
    await owner.sees_work_by("web", release=2)
    await owner.set_variable("web", 1)


@history(nodes=2)
async def node_of_a_migrating_canary_is_drained(owner: Owner) -> None:
    await owner.deploy(file := _with_migrating_server(node="n2"))
    deploy = owner.meanwhile(owner.deploy(released(file, "web", work=20)))
    await owner.sees_work_by("web", release=2)
    await owner.drain("n2")
    await asyncio.sleep(25)
    await owner.status()
    await owner.activate("n2")
    await deploy


@history(nodes=2)
async def node_reboots_during_an_import(owner: Owner) -> None:
    deploy = owner.meanwhile(owner.deploy({"db": replace(DATABASE, work=60, node="n2")}))
    await owner.sees_work_by("db", release=1)
    await owner.suffer("reboot", "n2", 30)
    await deploy
    await owner.status()


@history(nodes=2)
async def daemons_crash_during_a_migration(owner: Owner) -> None:
    await owner.deploy(file := changed(WIKI, "web", node="n2"))
    deploy = owner.meanwhile(owner.deploy(released(file, "web", work=50)))
    await owner.sees_work_by("web", release=2)
    await owner.suffer("crashed daemons", "n2", 35)
    await deploy
    await owner.status()


@history()
async def preview_fails_beside_a_migration(owner: Owner) -> None:
    admin = replace(WEB, image="admin", domain="admin.test")
    await owner.deploy(file := {**_with_migrating_server(), "admin": admin})
    file = released(released(file, "web", work=15), "admin", start=4, flaw=Flaw.CRASHES)
    await owner.deploy(file, "--preview")


@history()
async def preview_fails_while_its_dependency_migrates(owner: Owner) -> None:
    api = replace(API, work=1, database="db", has_check=True)
    file = with_backend(with_backend(SITE, "web", "api", api), "api", "db", DATABASE)
    await owner.deploy(file := changed(file, "web", depends_on={"api": STARTED}))
    file = released(released(file, "api", work=15), "web", start=4, flaw=Flaw.CRASHES)
    await owner.deploy(file, "--preview")
    await asyncio.sleep(15)


@history()
async def restore_during_a_migration(owner: Owner) -> None:
    await owner.deploy(WIKI)
    await owner.back_up()
    owner.meanwhile(owner.deploy(released(WIKI, "web", work=10)))
    await owner.sees_work_by("web", release=2)
    await owner.restore()
    assert not (await owner.status()).says("interrupted")


@history()
async def other_service_is_stopped_beside_a_migrating_canary(owner: Owner) -> None:
    await owner.deploy(file := {**_with_migrating_server(), "worker": WORKER})
    owner.meanwhile(owner.deploy(released(file, "web", work=40)))
    work = await owner.sees_work_by("web", release=2)
    await owner.restart("worker")
    await owner.scale("web", 2)
    assert work.by.end is None
    await owner.stop("worker")


@history()
async def sidecar_of_a_migrating_task_is_changed(owner: Owner) -> None:
    await owner.deploy(file := with_sidecar(_with_migrating_server(domain=""), "web"))
    owner.meanwhile(owner.deploy(released(file, "web", work=30)))
    await owner.sees_work_by("web", release=2)
    owner.meanwhile(owner.restart("side"))
    await asyncio.sleep(8)
    await owner.set_variable("side", 1)


@history(nodes=2)
async def client_migrates_a_database_that_has_abandoned_its_data(owner: Owner) -> None:
    site = changed(SITE, "web", work=20, database="db", has_check=True)
    await owner.pause("n1")
    await owner.deploy(file := with_backend(site, "web", "db", DATABASE))
    await owner.activate("n1")
    await owner.remove_node("n2")
    await owner.deploy(changed(changed(file, "db", abandons="n2"), "web", variable=1))


@history(nodes=2)
async def node_is_drained_during_a_migration_in_another_mode(owner: Owner) -> None:
    await owner.deploy(file := changed(WIKI, "web", node="n2"))
    owner.meanwhile(owner.deploy(released(file, "web", work=60, replicas=0)))
    await owner.sees_work_by("web", release=2)
    await owner.drain("n2")
    await asyncio.sleep(30)
    await owner.activate("n2")
    await asyncio.sleep(10)


@history()
async def dependency_of_a_migrating_preview_fails(owner: Owner) -> None:
    file = changed(_with_migrating_server(), "db", has_check=False)
    await owner.deploy(file := changed(file, "web", depends_on={"db": STARTED}))
    file = released(released(file, "web", work=25), "db", flaw=Flaw.CRASHES)
    await owner.deploy(file, "--preview")


# -- rule 4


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
    await owner.restore("--no-backup")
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
    assert (await owner.stop()).exit_code == 0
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
    worker = replace(WORKER, depends_on={"migrate": COMPLETED})
    await owner.deploy(file := {"db": DATABASE, "migrate": MIGRATION, "worker": worker})
    await owner.stop()
    await owner.remove_volumes()
    await owner.deploy(file)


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


# -- rule 5


@history(nodes=2)
async def stop_while_shoal_is_stopped_on_a_node(owner: Owner) -> None:
    await owner.deploy({"worker": replace(WORKER, node="n2")})
    owner.meanwhile(owner.suffer("stopped daemons", "n2", 20))
    await asyncio.sleep(2)
    await owner.stop()


@history(nodes=2)
async def node_loses_power_before_the_response_check(owner: Owner) -> None:
    await owner.deploy(file := changed(SITE, "web", node="n1"))
    deploy = owner.meanwhile(owner.deploy(released(file, "web"), "--no-canary"))
    await asyncio.sleep(5)
    owner.meanwhile(owner.suffer("power cut", "n2", 30))
    await deploy


@history(nodes=2)
async def deploy_while_the_databases_node_has_no_power(owner: Owner) -> None:
    site = changed(SITE, "web", node="n1")
    await owner.deploy(file := with_backend(site, "web", "db", replace(DATABASE, node="n2")))
    owner.meanwhile(owner.suffer("power cut", "n2", 8))
    await asyncio.sleep(3)
    await owner.deploy(released(file, "web"), "--no-canary")


@history()
async def deploy_takes_over_from_a_stop(owner: Owner) -> None:
    await owner.deploy(file := with_backend(SHOP, "api", "db", DATABASE))
    owner.meanwhile(owner.stop())
    await asyncio.sleep(0.1)
    await owner.deploy(released(file, "api"))


@history(nodes=2)
async def old_client_is_on_a_silent_node_when_its_backend_has_moved(owner: Owner) -> None:
    await owner.deploy(file := changed(changed(SHOP, "web", node="n2"), "api", node="n1"))
    file = changed(moved_to_network(file, "api", "back"), "web", node="n1")
    deploy = owner.meanwhile(owner.deploy(file, "--no-canary"))
    await asyncio.sleep(2)
    await owner.suffer("crashed daemons", "n2", 30)
    assert (await deploy).says("keeps its earlier networks", "node n2")


@history()
async def restored_app_answers_500(owner: Owner) -> None:
    site = changed(SITE, "web", flaw=Flaw.ERRORS)
    await owner.deploy(with_backend(site, "web", "db", DATABASE))
    await owner.back_up()
    await owner.restore()


@history()
async def release_listens_on_the_wrong_port(owner: Owner) -> None:
    await owner.deploy(SITE)
    owner.meanwhile(owner.deploy(released(SITE, "web", flaw=Flaw.WRONG_PORT)))
    await asyncio.sleep(25)
