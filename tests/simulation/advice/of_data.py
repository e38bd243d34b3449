"""The rows for problems of volumes and backups."""

import asyncio
import re
from datetime import timedelta
from unittest.mock import patch

from manager.backup.cluster import status
from manager.backup.due import Job
from manager.cluster_objects.services import ServiceUpdate
from shoal.model.api.problems import ProblemKind as Kind
from shoal.model.api.routes.shoal_routes import HOST_PATHS, JOB_BACK_UP, JOB_SWAP, VOLUME_STATUS
from shoal.model.api.routes.usage_routes import HOST_DISK
from shoal.model.api.usage import IN_USE, Capacity, HostDisk, Size, VolumeSize
from shoal.model.api.volume_transfer import VolumeUse
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.problems.stalled_copies import stall_problem
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.volumes.container_data import ContainerData, FoundData
from shoal.model.volumes.copy_progress import CopyKind, RunningCopy
from tests.advice import Table
from tests.polling import until
from tests.simulation.advice.of_apps import CHECK, on, program, running_task, service
from tests.simulation.advice.of_clusters import RESTART
from tests.simulation.advice.user import REPLICATED, User
from tests.simulation.faults import stop_daemons
from tests.simulation.releases.seen import Kind as ProgramKind
from tests.simulation.replication import containers, users
from tests.simulation.replication.restores import take_backup

ROWS = Table()
row = ROWS.row
PASSPHRASE = "a long passphrase"
SCHEDULE = "shoal backup schedule @hourly --to /backups"
_UNTIL_RETRIES_ARE_RARE = 1000
"""Before that, an automatic retry would end the problem, whatever the advice is."""


async def deploy_with_volume(user: User, image: str = "good:1", **traits: object) -> None:
    user.project["volumes"] = {"data": {}}
    await user.deploy(web=service(image, volumes=["data:/data"], **program(**traits)))


@row(
    Kind.BACKUP_MISSING,
    "backup/unscheduled",
    "--volumes",
    words={"PLACE": "/backups"},
    stdin=PASSPHRASE,
)
async def volume_without_backups(user: User):
    await deploy_with_volume(user)


@row(Kind.BACKUP_FAILED, "backup/app/", "shoal app backup --app shop")
async def backup_that_has_failed(user: User):
    await deploy_with_volume(user)
    await user.type(f"{SCHEDULE} --volumes", PASSPHRASE)
    user.routes[JOB_BACK_UP.path()] = lambda _: (500, {"message": "restic was killed"})
    await user.type("shoal app backup shop", may_fail=True)
    await asyncio.sleep(_UNTIL_RETRIES_ARE_RARE)
    user.routes.clear()


@row(Kind.BACKUP_MISSING, "backup/host-paths", "`shoal.backup.exclude=/cache,/srv/uploads`")
async def host_path_that_is_backed_up_on_its_host(user: User):
    user.routes[HOST_PATHS.path()] = lambda _: (200, {"/srv/uploads": {"Kind": "directory"}})
    user.project["volumes"] = {"cache": {}}
    mounts = ["/srv/uploads:/uploads", "cache:/cache"]
    labels = {"labels": ["shoal.backup.exclude=/cache"]}
    await user.deploy("--yes", web=service(volumes=mounts, deploy=labels))


@row(Kind.BACKUP_FAILED, "restore/", "shoal app restore", stdin="y")
async def restore_that_has_failed(user: User):
    await deploy_with_volume(user)
    await user.type(f"{SCHEDULE} --volumes", PASSPHRASE)
    await user.type("shoal app backup shop")
    user.routes[JOB_SWAP.path(id="0")] = lambda _: (500, {"message": "input/output error"})
    await user.type("shoal app restore shop --yes", may_fail=True)
    user.routes.clear()


@row(Kind.CANNOT_START, "data/", "--with-data", stdin="y")
async def rollback_whose_data_was_not_replaced(user: User):
    user.project["volumes"] = {"data": {}}
    db = service(
        volumes=["data:/data"], healthcheck=CHECK, **program(kind=ProgramKind.DATABASE)
    )
    await user.deploy(db=db, web=service(depends_on=["db"]))
    await user.type(f"{SCHEDULE} --volumes", PASSPHRASE)
    await user.deploy(web=service("good:2", depends_on=["db"]))
    user.routes[JOB_SWAP.path(id="0")] = lambda _: (500, {"message": "input/output error"})
    await user.type("shoal rollback shop 1 --with-data --yes", may_fail=True)
    user.routes.clear()


@row(Kind.BACKUP_OVERDUE, "backup", "shoal backup now")
async def cluster_backup_that_has_failed(user: User):
    # The usual retry after a minute would end the problem, whatever the advice is.
    user.at_end.enter_context(patch.object(status, "CLUSTER", Job(retry=timedelta(hours=1))))
    await user.type(f"{SCHEDULE} --no-volumes", PASSPHRASE)
    user.world.outside.storage_error = Unavailable("the storage does not answer")
    await user.type("shoal backup now", may_fail=True)
    user.world.outside.storage_error = None


@row(
    Kind.BACKUP_FAILED,
    "backup/destination",
    "Mount it writable",
    person="Only a person repairs a file system.",
)
async def destination_that_is_read_only(user: User):
    await user.type(f"{SCHEDULE} --no-volumes", PASSPHRASE)
    outside = user.world.outside
    outside.storage_error = FailedPrecondition("cannot write /backups/a: Read-only file system")
    await user.type("shoal backup now", may_fail=True)
    return lambda: setattr(outside, "storage_error", None)


@row(
    Kind.DISK_FILLING,
    "disk/",
    "Find what fills shop_data",
    person="Only its owner knows which data of a volume may go.",
)
async def volume_that_fills_a_disk(user: User):
    volume = VolumeSize(name="shop_data", state=IN_USE, size=Size(bytes=90 << 30))
    disk = HostDisk(disk=Capacity(used=99 << 30, total=100 << 30), volumes=(volume,))
    user.routes[HOST_DISK.path()] = lambda _: (200, disk)
    user.report("n2", free_disk_bytes=1 << 30)
    return user.usages.clear


@row(Kind.BACKUP_FAILED, "stalled-copy/", "shoal restart")
async def backup_without_progress(user: User):
    now = user.manager.clock.now()
    copy = RunningCopy(id="1", kind=CopyKind.BACKUP, node="n2", started_at=now)
    user.report("n1", problems=(stall_problem("copy/1", copy, now),))
    user.on_restart = lambda node: node == "n2" and user.usages.clear()


@row(
    Kind.VOLUME_LEFT,
    "outside-volumes/",
    "add a volume for /data",
    words={"": {"services": {"web": service(volumes=["db:/data"])}, "volumes": {"db": {}}}},
)
async def database_outside_of_volumes(user: User):
    await user.deploy(web=service())
    task, now = running_task(user), user.manager.clock.now()
    found = (FoundData(kind="SQLite", path="/data/db", directory="/data"),)
    lost = ContainerData(service=task.service_id, started_at=now, ended_at=now, found=found)
    user.report(task.node_id, container_data=(lost,))


@row(
    Kind.TASK_FAILED,
    "interrupted-start/",
    "shoal logs",
    person="Only its owner can tell whether the data of a broken import is complete.",
)
async def import_that_a_power_cut_has_ended(user: User):
    def power_cut() -> None:
        user.world.lose_power("n2")
        asyncio.get_running_loop().call_later(5, user.world.power_on, "n2")

    asyncio.get_running_loop().call_later(40, power_cut)
    user.project["volumes"] = {"data": {}}
    importing = program(kind=ProgramKind.DATABASE, work=60)
    db = service(volumes=["data:/data"], healthcheck=CHECK, deploy=on("n2"), **importing)
    await user.deploy(db=db, may_fail=True)

    async def accept() -> None:
        shown = await user.type("shoal status", may_fail=True)
        await user.type(re.search("If the data is complete, accept it: (.*)", shown)[1])

    return accept


async def replicated_volume(user: User):
    await user.world.deploy([users.service("db", "a")])
    await until(lambda: "a" in user.world.acknowledgements.last_at)
    return user.world.truth.view.keyed(ReplicatedVolume, "a").record


@row(Kind.VOLUME_ONE_COPY, "volume-one-copy/", RESTART, size=REPLICATED)
async def shoal_is_stopped_on_the_node_of_a_copy(user: User):
    await stop_daemons(user.world, (await replicated_volume(user)).secondary)
    await asyncio.sleep(60)


@row(Kind.VOLUME_ONE_COPY, "volume-label/", "shoal volume replicate a", size=REPLICATED)
async def label_on_an_existing_volume(user: User):
    await user.world.deploy([users.service("db", "a", is_labelled=False)])
    await until(lambda: "a" in user.world.acknowledgements.last_at)
    found = user.world.truth.view.service_named("db")
    update = ServiceUpdate(spec=users.service("db", "a"), version=found.version)
    await user.manager.operations.services.update(found.id, update)
    user.routes["/volumes/a"] = lambda _: (200, {"Name": "a", "Driver": "local"})
    user.routes[VOLUME_STATUS.path()] = lambda _: (200, VolumeUse(exists=True))
    await asyncio.sleep(30)


@row(Kind.HOST_LOST, "host/", RESTART, size=REPLICATED)
async def node_of_a_copy_is_down(user: User):
    user.world.lose_power((await replicated_volume(user)).secondary)
    await asyncio.sleep(60)


@row(Kind.VOLUME_UNAVAILABLE, "volume-unavailable/", RESTART, size=REPLICATED)
async def node_of_the_only_current_copy_is_down(user: User):
    record = await replicated_volume(user)
    user.world.lose_power(record.secondary)
    await asyncio.sleep(30)
    user.world.lose_power(record.primary)
    user.world.power_on(record.secondary)
    await asyncio.sleep(60)


@row(Kind.VOLUME_UNCONFIRMED, "volume-unconfirmed/", RESTART, size=REPLICATED)
async def node_of_a_copy_is_down_after_a_restore(user: User):
    record = await replicated_volume(user)
    backup = take_backup(user.world.etcd)
    user.world.lose_power(record.secondary)
    await user.world.restore(backup)
    await asyncio.sleep(60)


@row(Kind.VOLUME_FILLING, "volume-filling/", "shoal node prune", size=REPLICATED)
async def volume_that_cannot_grow(user: User):
    record = await replicated_volume(user)
    disk = user.world.data_paths[record.secondary].disk
    capacity, disk.capacity = disk.capacity, 0
    user.at_end.enter_context(patch.object(containers, "FILES", 31))

    def prune(node: str):
        disk.capacity = capacity if node == record.secondary else disk.capacity
        return 200, {}

    user.routes |= {"/images/prune": prune, "/build/prune": lambda _: (200, {})}
