"""A commit whose backup has failed waits until an admin lets it go on without one."""

from shoal.model.apps.backup_or_restore import DataWork, Stage
from shoal.model.apps.records import ProjectOrigin
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.changes import Create, Group, Update
from shoal.model.cluster_backups import SCHEDULED
from tests.polling import until
from tests.unit.manager.apps.app_cluster import project
from tests.unit.manager.apps.plan.test_consent import at_risk
from tests.unit.manager.automation.git.git_cluster import GitCluster, with_git


def release(image: str) -> dict:
    mount = {"type": "volume", "source": "data", "target": "/data"}
    return project(web={"image": image, "volumes": [mount]}) | {"volumes": {"data": {}}}


async def fail_backup(cluster: GitCluster) -> None:
    work = await until(
        lambda: cluster.memory.keyed(DataWork, "shop"),
        lambda work: work and work.stage is Stage.BACKUP,
        seconds=None,
        pause=1,
    )
    failed = Group((Update(work.after_backup("the disk is full")),))
    await cluster.manager.operations.writer.write(lambda: (failed, None))


@at_risk("other-project")
@with_git
async def test_commit_waits_after_failed_backup_and_keeps_earlier_consent(cluster: GitCluster):
    cluster.manager.agents.list_no_volumes()
    await cluster.shop.deploy(release("v1"), origin=ProjectOrigin(directory="/other"))
    schedule = Group((Create(VolumeSchedule(id=VolumeSchedule.id_for(SCHEDULED))),))
    await cluster.manager.operations.writer.write(lambda: (schedule, None))
    cluster.git.push({"Document": release("v2"), "Origin": {"Directory": "/shop"}}.copy)
    await cluster.add()
    head = await cluster.result()
    assert head.state == "unconfirmed", head.message
    (other_project,) = head.risks

    for confirmed in ([other_project.confirmation], []):
        await cluster.sync(Confirmed=confirmed)
        await fail_backup(cluster)
        head = await cluster.result()
        assert (head.state, cluster.shop.images()) == ("unconfirmed", {"web": "v1"})
        (risk,) = head.risks
        assert "without a backup" in risk.message
    commands = [problem.actions[0].command for problem in await cluster.problems()]
    assert "shoal git sync shop --yes" in commands

    await cluster.sync(Confirmed=[risk.confirmation])
    assert (await cluster.result()).state == "deployed"
    assert cluster.shop.images() == {"web": "v2"}

    cluster.git.push({"Document": release("v3"), "Origin": {"Directory": "/shop"}}.copy)
    await cluster.sync(Confirmed=[risk.confirmation for risk in (await cluster.result()).risks])
    await fail_backup(cluster)
    assert (await cluster.result()).state == "unconfirmed"
