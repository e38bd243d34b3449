"""A problem about a full disk names the file system, and what fills it."""

from msgspec.structs import replace

from shoal.model.api.host_problems import DISK_FULL, HostProblem
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.problems import ProblemKind, Severity
from shoal.model.api.usage import (
    IN_USE,
    UNUSED,
    Capacity,
    ContainerFiles,
    HostDisk,
    Size,
    VolumeSize,
)
from tests.builders import make_node
from tests.unit.manager.monitoring.problems.test_diagnosis import WEB, crashed, problems

GIB = 1 << 30
NO_SPACE = crashed(1, err="write config.json: no space left on device")


def test_task_that_cannot_write_names_the_file_system_that_its_node_reports():
    full = HostProblem(
        id=f"{DISK_FULL}/run/shoal",
        kind=ProblemKind.DISK_FILLING,
        severity=Severity.ERROR,
        title="The disk of /run/shoal is full",
        reason="",
        file_system="/run",
    )
    of_service, _ = problems(WEB, NO_SPACE, usages={"n1": HostUsage(problems=(full,))})
    assert of_service.title == "web is down: the file system /run on host-n1 is full"


def test_task_that_cannot_write_on_a_node_with_room_says_where_else_to_look():
    (problem,) = problems(WEB, NO_SPACE, usages={"n1": HostUsage()})
    assert "host-n1 reports no full file system" in problem.reason
    assert "tmpfs" in problem.reason


def test_disk_without_inodes_names_its_mount_point():
    usage = HostUsage(
        directory="/var/lib/shoal", file_system="/var", inodes=9, is_disk_full=True
    )
    (problem,) = problems(WEB, NO_SPACE, usages={"n1": usage})
    assert (
        "0 of 9 inodes are free for /var/lib/shoal, on the file system /var." in problem.reason
    )


def full_disk(**content):
    usage = HostUsage(directory="/state", disk_bytes=100 * GIB, free_disk_bytes=2 * GIB)
    disk = HostDisk(disk=Capacity(used=98 * GIB, total=100 * GIB), **content)
    roomy = replace(usage, free_disk_bytes=95 * GIB)
    usages = {"n1": usage, "n2": roomy}
    (problem,) = problems(make_node("n2"), usages=usages, disks={"n1": disk})
    return problem


def volume(name, gibibytes, state=IN_USE, **more):
    return VolumeSize(name=name, state=state, size=Size(bytes=gibibytes * GIB), **more)


def test_volume_that_fills_the_disk_is_named_and_no_useless_prune_is_advised():
    volumes = volume("small", 1), volume("shop_data", 80), volume("nfs", 900, is_on_disk=False)
    problem = full_disk(volumes=volumes, prunable=Size(bytes=786))
    assert "Volume shop_data takes 80 GiB." in problem.reason
    look, move, *others = (action.command for action in problem.actions)
    assert "du -xah /state/volumes/shop_data/_data " in look
    assert move == "shoal volume move shop_data --to host-n2"
    assert "prune" not in str(others)


def test_prune_comes_first_only_if_it_ends_the_problem():
    for gibibytes, place in ((10, 0), (2, 2)):
        problem = full_disk(volumes=(volume("a", 80),), prunable=Size(bytes=gibibytes * GIB))
        assert problem.actions[place].command == "shoal node prune host-n1"


def test_unused_volume_can_be_deleted():
    problem = full_disk(volumes=(volume("old", 80, UNUSED, is_removable=True),))
    assert problem.actions[0].command == "shoal volume rm old --node host-n1"


def test_logs_and_files_of_containers_are_named_with_their_app():
    files = ContainerFiles(app="shop", written=Size(bytes=20 * GIB), log=Size(bytes=60 * GIB))
    problem = full_disk(containers=(files,))
    assert (
        "The logs of shop take 60 GiB. Files outside volumes of shop take 20" in problem.reason
    )
    assert "max-size" in problem.actions[0].note


def test_small_volume_is_not_blamed_for_files_of_others():
    problem = full_disk(volumes=(volume("shop_data", 1),))
    assert "shop_data" not in problem.reason
    assert "du -xah" in problem.actions[0].command
