"""A problem about a full disk names the file system."""

from shoal.model.api.host_problems import DISK_FULL, HostProblem
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.problems import ProblemKind, Severity
from tests.unit.manager.monitoring.problems.test_diagnosis import WEB, crashed, problems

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
