"""The output of `docker inspect` for a container."""

from agent.engine.queries.container_inspect import mounts
from agent.engine.records import MountPoint, TmpfsMount
from shoal.model.container import HostConfig, Mount
from tests.containers import make_record


def test_tmpfs_is_listed_in_mounts_only_if_requested_as_mount() -> None:
    record = make_record(
        host_config=HostConfig(
            tmpfs={"/run": ""}, mounts=(Mount(type="tmpfs", target="/cache", read_only=True),)
        ),
        mounts=(MountPoint(type="bind", source="/tmp", destination="/b"),),
        tmpfs=(TmpfsMount(destination="/run"), TmpfsMount(destination="/cache")),
    )
    shown = mounts(record)
    assert [mount["Destination"] for mount in shown] == ["/b", "/cache"]
    assert (shown[1]["Type"], shown[1]["Source"], shown[1]["RW"]) == ("tmpfs", "", False)
