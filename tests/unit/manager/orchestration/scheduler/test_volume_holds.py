"""A hold lets a restore or a copy begin only when no task can write to the volume."""

from shoal.model.api.volume_transfer import VolumeHold
from tests.unit.manager.orchestration.scheduler.test_one_writer import GRACE, SlowHosts, volume


def test_hold_waits_for_a_task_that_is_still_stopping():
    hosts = SlowHosts()
    hosts.set("db", volume())
    task = hosts.linger("db")
    until = hosts.now + GRACE
    hosts.put(
        VolumeHold(id=VolumeHold.id_for("h"), volumes=("data",), source="n1", until=until)
    )
    hosts.run_for()
    assert not hosts.tables.task(task.id).wanted
    assert not hosts.tables.keyed(VolumeHold, "h").stopped

    hosts.lingering.remove(task.id)
    hosts.run_for()
    assert hosts.tables.keyed(VolumeHold, "h").stopped
