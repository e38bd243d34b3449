"""Backups and restores of a replicated volume use its primary, and never make a third copy."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.backup.volume_restore.replacement_node import restore_target
from manager.backup.volumes.restore_targets import targets_of
from manager.state.view import incarnation_of
from manager.volumes import moves as volume_moves
from shoal.model.api.volume_backups import BackupSource
from shoal.model.api.volume_transfer import HoldRequest
from shoal.model.changes import Create
from shoal.model.errors import FailedPrecondition
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from shoal.model.replication.reports import NodeReplication, ReplicationReport
from shoal.model.replication.requests import VolumeRequest
from shoal.model.shoal_labels import COPIES
from shoal.model.volumes.snapshot_content import SnapshotContent
from tests.simulation.virtual_time import run_virtually
from tests.unit.manager.backup.backed_up_apps import (
    CREDENTIALS,
    DESTINATION,
    MINUTE,
    NODES,
    app_with,
    backed_up_apps,
    simulated,
)
from tests.unit.manager.orchestration.replication.cluster import Cluster


def test_archive_is_copied_only_from_and_to_the_primary() -> None:
    cluster = Cluster()
    cluster.deploy()
    cluster.remove()
    cluster.run()
    view = cluster.tables
    assert [place.node_id for place in volume_moves.places_of(view, "data")] == ["n1"]
    assert not restore_target(view, "data", "n3").node_id
    volume_moves.new_hold(view, HoldRequest(volumes=("data",), target="n1"), "h", cluster.now)
    for source, target in (("", "n2"), ("n1", "n3")):
        request = HoldRequest(volumes=("data",), source=source, target=target)
        with pytest.raises(FailedPrecondition, match="read and written only on"):
            volume_moves.new_hold(view, request, "h", cluster.now)
    cluster.cut("n1", "n2")
    with pytest.raises(FailedPrecondition, match="while its primary is down"):
        restore_target(cluster.tables, "data", "n3")


async def replicate(apps, name: str, primary: str) -> None:
    """Store the record of a volume whose second copy is stale."""
    other = min(set(NODES.values()) - {primary})
    record = VolumeRecord(
        name=name,
        uid="u",
        epoch=1,
        phase=Phase.REPLICATED,
        primary=primary,
        copies=(primary, other),
        current=(primary,),
    )
    stored = ReplicatedVolume(
        id=ReplicatedVolume.id_for(name),
        created_at=apps.now(),
        record=record,
        incarnation=incarnation_of(apps.memory),
    )
    await apps.manager.write(Create(stored))
    await apps.disks.put(other, name, "")


@simulated
async def test_backups_go_on_from_a_copy_that_was_made_anew(apps) -> None:
    await apps.deploy(app_with("files"))
    await replicate(apps, "shop_files", apps.home("shop_files"))
    await apps.schedule()
    apps.disks.created_at[apps.home("shop_files"), "shop_files"] = apps.now()
    await apps.back_up()
    assert apps.states() == {"shop_files": "ok"}


@simulated
async def test_restore_leaves_out_a_replicated_volume_whose_primary_is_down(apps) -> None:
    await apps.deploy(app_with("files", on="w1"))
    await replicate(apps, "shop_files", NODES["w1"])
    await apps.schedule()
    await apps.set_up(NODES["w1"], is_up=False)
    await asyncio.sleep(MINUTE)
    assert [target.node_id for target in targets_of(apps.memory, "shop")] == [NODES["w1"]]
    with pytest.raises(FailedPrecondition, match="shoal volume rm shop_files") as refusal:
        await apps.restore(lost=True)
    assert "no such backup" not in str(refusal.value)


@pytest.mark.parametrize("free", [0, 1 << 40])
def test_restore_before_the_first_deploy_replicates_a_labelled_volume(free: int) -> None:
    async def run() -> None:
        async with backed_up_apps() as old:
            await old.deploy(app_with("files"))
            await old.schedule()
        saved = old.storage.repositories["shop_files"].saved
        for name, (snapshot, data) in saved.items():
            tags = {**snapshot.tags, **SnapshotContent(labels={COPIES: "2"}).tags()}
            saved[name] = replace(snapshot, tags=tags), data

        async with backed_up_apps(old.storage) as apps:
            for node in NODES.values():
                report = ReplicationReport(free_bytes=free)
                known = NodeReplication(
                    id=NodeReplication.id_for(node),
                    report=report,
                    incarnation=incarnation_of(apps.memory),
                )
                await apps.manager.write(Create(known))
            source = BackupSource(destination=DESTINATION, credentials=CREDENTIALS)
            restore = await apps.restore(source=source)
            assert not restore.error
            volume = apps.memory.keyed(ReplicatedVolume, "shop_files")
            if free:
                assert volume.record.phase is Phase.CONVERTING
                assert volume.record.primary == restore.volumes[0].node_id
                assert volume.record.labels[COPIES] == "2"
            else:
                assert (volume, apps.memory.keyed(VolumeRequest, "shop_files")) == (None, None)
                assert "only one copy: no node can hold the second copy" in restore.steps[-1]

    run_virtually(run())
