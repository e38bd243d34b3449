"""Who may read the files in a volume's backup while the only node for that volume is down."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.backup.browsing.rights import check_reader
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.changes import Create
from shoal.model.errors import PermissionDenied
from shoal.model.volumes.locations import NodeVolumeDetails, VolumeDetails
from tests.unit.manager.backup.backed_up_apps import app_with, simulated
from tests.unit.manager.backup.test_browsing_choice import saved


async def read_without_node(apps, host_mounts=()) -> None:
    node, details = apps.home("shop_web"), VolumeDetails(host_mounts=host_mounts)
    report = NodeVolumeDetails(id=NodeVolumeDetails.id_for(node), details=details)
    await apps.manager.write(Create(report))
    await apps.set_up(node, is_up=False)
    with acting_as(Caller(kind=CallerKind.PERSON, name="dana", role="deployer of shop")):
        await check_reader(apps.memory, "shop", saved(1), apps.disks, apps.manager.checks)


@simulated
async def test_deployer_reads_the_backup_of_their_own_volume(apps):
    await apps.deploy(app_with("web", on="w1"))
    await read_without_node(apps)


@simulated
async def test_volume_that_another_app_mounts_is_refused(apps):
    project = app_with("web", on="w1")
    await apps.deploy(project)
    await apps.deploy(project | {"volumes": {"web": {"name": "shop_web"}}}, "other")
    with pytest.raises(PermissionDenied, match="outside of your apps"):
        await read_without_node(apps)


@simulated
async def test_volume_that_is_a_directory_of_its_host_is_refused(apps):
    await apps.deploy(app_with("web", on="w1"))
    with pytest.raises(PermissionDenied, match="is for service shop_web"):
        await read_without_node(apps, host_mounts=("shop_web",))


@simulated
async def test_backup_of_a_removed_app_with_the_same_name_needs_an_admin(apps):
    earlier = replace(saved(1), taken_at=apps.now())
    await asyncio.sleep(10)
    await apps.deploy(app_with("web", on="w1"))
    reader = (apps.memory, "shop", earlier, apps.disks, apps.manager.checks)
    await check_reader(*reader)
    with (
        acting_as(Caller(kind=CallerKind.PERSON, name="dana", role="deployer of shop")),
        pytest.raises(PermissionDenied, match="An admin can read it"),
    ):
        await check_reader(*reader)
