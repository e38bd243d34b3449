"""A restore test reaches nothing that runs, and blames the backup only for its own faults."""

import errno
import os
import tempfile
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from agent.backups import restore_test
from agent.backups.isolation import isolated
from agent.backups.loading_container import loading_request
from agent.runtime.task_controller import RuntimeFailure
from shoal.common.backup.restic import ResticError
from shoal.common.linux import libc
from shoal.model.access.privileges import of_host_config
from shoal.model.apps.files.project_binds import TRACKED_LABEL
from shoal.model.assignment import AssignedTask
from shoal.model.backups import volume_jobs
from shoal.model.container import Mount, VolumeOptions
from shoal.model.errors import NO_ROOM_CODE, FailedPrecondition, NotFound, ResourceExhausted
from shoal.model.spec.task import ContainerSpec, Limit, ResourceRequirements
from shoal.model.volumes.snapshot_content import DumpFormat

GB = 10**9
DATA = Mount(type="volume", source="shop_data", target="/data")


def loader_with(*mounts: Mount, capabilities=(), **fields) -> volume_jobs.DumpLoader:
    container = ContainerSpec(
        image="postgres", mounts=(DATA, *mounts), capability_add=capabilities
    )
    task = AssignedTask(
        id="t", service_id="s", service_name="shop_db", name="n", container=container, **fields
    )
    return volume_jobs.DumpLoader(task=task, service="db", path="/data")


def host_config(loader: volume_jobs.DumpLoader):
    alone = isolated(loader, "shop_data", {"/srv/key.pem"}, GB).loader
    return loading_request(alone, "shop_data", "staged", ()).host_config


def test_container_has_limits_and_no_privileges() -> None:
    options = {"privileged": "true", "device": "/dev/kvm", "uts": "host", "gpus": "all"}
    host = host_config(
        loader_with(
            capabilities=("CAP_SYS_ADMIN", "ALL", "CAP_CHOWN"),
            host_network=True,
            run_options={**options, "security-opt": "seccomp=unconfined", "shm-size": "1g"},
        )
    )
    assert list(of_host_config(host)) == []
    assert (host.network_mode, host.cap_add, host.shm_size) == ("none", ("CAP_CHOWN",), 1 << 30)
    assert (host.nano_cpus, host.memory, host.memory_swap) == (GB, GB, GB)

    own = ResourceRequirements(limits=Limit(nano_cpus=4 * GB, memory_bytes=GB // 2))
    host = host_config(loader_with(resources=own))
    assert (host.nano_cpus, host.memory) == (GB, GB // 2)


def test_container_mounts_no_host_path_and_no_live_volume() -> None:
    seeded = VolumeOptions(labels={TRACKED_LABEL: "files"})
    host = host_config(
        loader_with(
            Mount(type="bind", source="/var/log/db", target="/log"),
            Mount(type="bind", source="/srv/key.pem", target="/key.pem"),
            Mount(type="bind", source="/var/run/docker.sock", target="/s", read_only=True),
            Mount(type="volume", source="shop_conf", target="/conf", volume_options=seeded),
            Mount(type="volume", source="shop_tls", target="/tls", read_only=True),
            Mount(type="image", source="files", target="/etc/db.conf", read_only=True),
        )
    )
    assert [(m.type, m.source, m.target) for m in host.mounts] == [
        ("volume", "staged", "/data"),
        ("volume", "", "/log"),
        ("image", "files", "/etc/db.conf"),
        ("tmpfs", "", "/docker-entrypoint-initdb.d"),
    ]


@pytest.fixture
def result(tmp_path: Path, monkeypatch):
    """Return a function that tests a dump whose restore raises an error."""
    volumes = SimpleNamespace(
        new_staging_directory=lambda: Path(tempfile.mkdtemp(dir=tmp_path))
    )
    disk = os.statvfs_result((1, 1, 99 * GB, 9 * GB, 9 * GB, 0, 0, 0, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: disk)
    monkeypatch.setattr(restore_test, "_available_memory", lambda: GB)

    async def run(error: Exception, *targets: str, size: int = 0) -> volume_jobs.Tested:
        """With a `size`, the snapshot has files that take all of it."""

        async def restore(*_) -> None:
            raise error

        async def restic(*_) -> bytes:
            return b'{"total_size": %d}' % size

        mounts = (Mount(type="bind", source=t, target=t, read_only=True) for t in targets)
        job = volume_jobs.RestoreJob(
            volume="shop_data",
            access=None,
            snapshot="0" * 8,
            format=None if size else DumpFormat.POSTGRES,
            loader=None if size else loader_with(*mounts),
        )
        sized = volume_jobs.RestoreTestJob(restore=job, size=size)
        test = restore_test.RestoreTest(
            SimpleNamespace(volumes=volumes), None, None, sized, print
        )
        tested = await test.run(SimpleNamespace(run=restic), restore)
        assert not list(tmp_path.iterdir())  # noqa: ASYNC240
        assert not tested.checked
        return tested

    return run


LOAD_ERROR = FailedPrecondition("loading failed with exit code 3: ERROR: no such function")


@pytest.mark.parametrize(
    ("error", "targets"),
    [
        (LOAD_ERROR, ()),
        (LOAD_ERROR, ("/etc/localtime", "/imports")),
        (ResticError("dump", 1, "ciphertext verification failed"), ("/etc/db.conf",)),
    ],
)
async def test_error_of_the_backup_is_a_failure(result, error, targets) -> None:
    assert await result(error, *targets) == volume_jobs.Tested(failure=str(error))


@pytest.mark.parametrize(
    ("error", "targets", "reason"),
    [
        (RuntimeFailure("No such image: postgres"), (), "No such image"),
        (ResticError("dump", -9, ""), (), "killed"),
        (FailedPrecondition("the temporary db exited with 137: out of memory"), (), "lacked"),
        (FailedPrecondition("the temporary db exited with 1: no key"), ("/tls",), "need /tls"),
        (LOAD_ERROR, ("/etc/db.conf",), "may need /etc/db.conf"),
        (ResticError("restore", 1, "write /s/a: input/output error"), (), "input/output"),
        (ResticError("restore", 1, "mkdir /s/a: read-only file system"), (), "read-only"),
        (ResticError("restore", 1, "lchown /s/a: operation not permitted"), (), "permitted"),
        (ResticError("restore", 1, "a: file too large\na 1\na 2\na 3\na 4"), (), "too large"),
        (FailedPrecondition("could not extend file: Disk quota exceeded"), (), "quota"),
    ],
)
async def test_error_of_the_surroundings_is_no_failure(result, error, targets, reason) -> None:
    tested = await result(error, *targets)
    assert reason in tested.obstacle
    assert not tested.failure


async def test_error_after_the_disk_has_lost_a_write_is_no_failure(result, monkeypatch) -> None:
    lost = OSError(errno.EIO, os.strerror(errno.EIO))
    monkeypatch.setattr(libc, "sync_file_system_of", Mock(side_effect=lost))
    tested = await result(LOAD_ERROR)
    assert ("lost a write" in tested.obstacle, tested.failure) == (True, "")


async def test_backup_that_would_fill_the_disk_is_not_fetched(result, monkeypatch) -> None:
    monkeypatch.setattr(restore_test.restored_files, "SAMPLED_ABOVE", 9 * GB)
    tested = await result(LOAD_ERROR, size=8 * GB)
    assert tested.obstacle.startswith("the node's disk has no room")
    assert not tested.ran_out_of_room


async def test_stop_by_the_guard_is_reported_as_such(result) -> None:
    assert (await result(ResourceExhausted("no room").with_code(NO_ROOM_CODE))).ran_out_of_room


@pytest.mark.parametrize(
    ("name", "dump", "is_tested"),
    [
        ("copy.rdb", None, True),
        ("PG_VERSION", None, False),
        ("PG_VERSION", DumpFormat.CUSTOM, True),
        ("ibdata1", DumpFormat.CUSTOM, True),
        ("WiredTiger", DumpFormat.CUSTOM, True),
    ],
)
async def test_app_image_is_not_started_on_files(
    tmp_path, monkeypatch, name, dump, is_tested
) -> None:
    async def restore(_job, _restic, directory: Path, _report) -> None:
        (directory / "_data").mkdir()
        (directory / "_data" / name).touch()

    monkeypatch.setattr(
        restore_test.restored_files, "check_files", AsyncMock(return_value="ok")
    )
    monkeypatch.setattr(restore_test, "_reserve", lambda _: 0)
    task = replace(loader_with().task, container=ContainerSpec(image="shop-web"))
    job = volume_jobs.RestoreTestJob(
        restore=volume_jobs.RestoreJob(
            volume="shop_data", access=None, snapshot="0" * 8, format=dump
        ),
        writers=(replace(loader_with(), task=task),),
    )
    engine = SimpleNamespace(volumes=SimpleNamespace(new_staging_directory=lambda: tmp_path))
    store = Mock(find=Mock(side_effect=NotFound("no such image")))

    test = restore_test.RestoreTest(engine, store, None, job, print)
    tested = await test.run(AsyncMock(), restore)

    assert (bool(tested.checked), tested.failure) == (is_tested, "")
    assert ("no service that writes" in tested.obstacle) != is_tested
