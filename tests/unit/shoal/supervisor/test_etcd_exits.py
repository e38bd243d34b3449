"""Which exits of etcd count as crashes."""

import json
import os

import pytest

from shoal.common.host.host_problems import HostProblems
from shoal.supervisor.child import Child
from shoal.supervisor.crash_record import CrashRecord
from shoal.supervisor.last_error import LastError

REMOVED = "the member has been permanently removed from the cluster"
FATAL = {"level": "fatal", "msg": "listener failed", "error": "server is stopping"}


@pytest.mark.parametrize(
    ("warning", "is_crash"),
    [
        ({"msg": "server error", "error": REMOVED}, False),
        ({"msg": "server error", "error": "member ID is already in use"}, True),
    ],
)
def test_status_1_is_a_crash_unless_the_member_was_removed(tmp_path, warning, is_crash) -> None:
    log, crashes = LastError(is_log=True), CrashRecord("etcd", HostProblems(str(tmp_path)))

    def spawn() -> int:
        for entry in ({"level": "warn", **warning}, FATAL):
            os.write(log.writer, f"{json.dumps(entry)}\n".encode())
        return os.posix_spawnp("false", ["false"], {})

    child = Child("etcd", spawn, crashes, log, may_exit=True)
    for _ in range(3):
        child.start_supervised()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        child.handle_exit()
    os.close(log.reader)
    os.close(log.writer)
    assert child.pid is None
    assert (crashes.problem is not None) is is_crash
