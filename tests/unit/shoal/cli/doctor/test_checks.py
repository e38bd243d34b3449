"""The findings of `shoal doctor` for given observations."""

import errno
import json
import os
import socket
import stat
import subprocess
import sys
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

import pytest

from shoal.cli.doctor import cgroups, clock, command, kernel, ports, programs, storage
from shoal.cli.doctor.checks import Check
from shoal.cli.doctor.finding import CheckedHost, Finding, Level, ok, problem
from shoal.common.host.config import HostConfig
from shoal.common.host.ports import (
    MANAGER_PORTS,
    VXLAN_PORT,
    Port,
    PortOwner,
    check_free,
    port_owner,
)
from shoal.common.host.programs.etcd_known_bugs import find_version
from shoal.common.linux.programs import ProgramResult
from shoal.model.errors import Unavailable
from shoal.model.problems.store_usage import StoreUsage

NOW = datetime(2026, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    ("release", "level"),
    [("6.1.0-18-amd64", "ok"), ("5.10.0", "ok"), ("4.19.0", "problem"), ("odd", "warning")],
)
def test_old_kernel_is_a_problem_and_unknown_a_warning(release: str, level: str) -> None:
    assert kernel.judge_version(release).level == level


def test_failed_kernel_probe_names_feature_reason_and_module() -> None:
    found = kernel.judge_trial("a VXLAN device", "vxlan", 2, "Error: Unknown device type.\nx")
    assert found.level is Level.PROBLEM
    assert found.says == "the kernel cannot create a VXLAN device: Error: Unknown device type."
    assert "modprobe vxlan" in found.helps


@pytest.mark.parametrize(
    ("said", "number"),
    [
        ("runc version 1.1.5+ds1", (1, 1, 5)),
        ("nftables v1.0.6 (Lester Gooch #5)", (1, 0, 6)),
        ("etcd Version: 3.4.23\nGit SHA: abc", (3, 4, 23)),
        ("nothing", ()),
    ],
)
def test_version_is_parsed_from_program_output(said: str, number: tuple[int, ...]) -> None:
    assert find_version(said) == number


def test_missing_old_or_unversioned_program_is_reported() -> None:
    runc = programs.RUNC
    assert "apt-get install runc" in programs.judge(runc, "", "").helps
    assert "needs 1.1.0 or newer" in programs.judge(runc, "/x/runc", "runc version 1.0.3").says
    assert programs.judge(runc, "/x/runc", "?").level is Level.WARNING
    assert programs.judge(runc, "/x/runc", "runc version 1.1.5").level is Level.OK


def test_missing_credential_helper_is_reported() -> None:
    helpers = {"r.example": "not-here", "open.example": "", "default": "nor-this"}
    host = CheckedHost(config=HostConfig(credential_helpers=helpers))
    found = [finding.says.partition(" on ")[0] for finding in programs.credential_helpers(host)]
    assert found == [
        "there is no docker-credential-not-here",
        "there is no docker-credential-nor-this",
    ]


@pytest.mark.parametrize(
    ("crun", "asked", "v2", "says"),
    [
        ("crun version 1.8.1", "", True, ["/x/crun is 1.8.1"]),
        ("crun version 1.8.1", "", False, ["/x/runc is 1.1.5"]),
        ("crun version 1.8.1", "runc", True, ["/x/runc is 1.1.5"]),
        ("crun version 1.8.1", "crun", False, ["/x/crun is 1.8.1"]),
        ("crun version 0.17", "", True, ["Shoal needs 1.8.1 or newer: runc", "/x/runc is"]),
        ("", "", True, ["crun is not installed on this host: runc is", "/x/runc is 1.1.5"]),
        ("", "", False, ["/x/runc is 1.1.5"]),
    ],
)
def test_only_the_selected_runtime_is_reported(
    crun: str, asked: str, v2: bool, says: list[str]
) -> None:
    path = "/x/crun" if crun else ""
    runc = ("/x/runc", "runc version 1.1.5")
    found = list(programs.judge_runtimes(runc, (path, crun), v2=v2, configured=asked))
    assert len(found) == len(says)
    assert all(part in finding.says for part, finding in zip(says, found, strict=True))


def test_fixed_runc_is_reported_instead_of_a_crun_with_escapes() -> None:
    runc, crun = ("/x/runc", "runc version 1.4.5"), ("/x/crun", "crun version 1.21")
    found = programs.judge_runtimes(runc, crun, v2=True, configured="")
    assert [finding.says for finding in found] == ["/x/runc is 1.4.5"]


@pytest.mark.parametrize(
    ("number", "levels"),
    [
        ((3, 4, 23), ["warning"] * 7),
        ((3, 5, 1), ["problem"] + ["warning"] * 9),
        ((3, 5, 16), ["warning"] * 6),
        ((3, 5, 27), ["warning"]),
        ((3, 5, 28), []),
        ((3, 6, 0), []),
    ],
)
def test_etcd_versions_with_known_bugs_are_reported(
    number: tuple[int, ...], levels: list[str]
) -> None:
    found = [finding.level for finding in programs.judge_etcd(number)]
    assert found == levels


V1 = "".join(
    f"cgroup /sys/fs/cgroup/{name} cgroup rw,{name} 0 0\n"
    for name in ("cpu", "memory", "pids", "cpuset", "blkio", "freezer")
)
SYSTEMD = "cgroup /sys/fs/cgroup/systemd cgroup rw,name=systemd 0 0\n"
V2 = "cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n"


def said(findings: Iterable[Finding]) -> str:
    return "\n".join(finding.says for finding in findings)


def test_cgroup_v1_v2_and_hybrid_layouts_are_detected() -> None:
    all_of_them = "cpu memory pids cpuset io"
    assert said(cgroups.judge(V1, "")) == "control groups are v1, with all controllers"
    assert "hybrid" in said(cgroups.judge(V1 + SYSTEMD + V2, ""))
    assert said(cgroups.judge(V2, all_of_them)) == "control groups are v2, with all controllers"
    assert "no control groups" in said(cgroups.judge("", ""))


def test_missing_cgroup_controller_is_reported() -> None:
    found = list(cgroups.judge(V2, "cpu pids io cpuset"))
    assert [finding.level for finding in found] == ["problem"]
    assert found[0].says == "the memory controller is missing (v2): --memory cannot be enforced"
    assert "cgroup_enable=memory" in found[0].helps
    found = list(cgroups.judge(V1.replace("cpuset", "other"), ""))
    assert [finding.level for finding in found] == ["warning"]


def test_port_held_by_another_program_is_reported() -> None:
    def judged(taken: PortOwner | None, port: Port = MANAGER_PORTS[0]) -> Finding:
        return ports.judge(port, 2377, taken=taken, ours={7: "manager"})

    assert judged(None).level is Level.OK
    assert judged(PortOwner(7, "shoal")).says.endswith("held by this host's manager")
    other = judged(PortOwner(8, "dockerd"))
    assert other.level is Level.PROBLEM
    assert "taken by dockerd (pid 8)" in other.says
    assert "`port` in host.toml" in other.helps
    assert judged(PortOwner(), VXLAN_PORT).level is Level.WARNING


def test_a_port_that_is_taken_is_traced_to_its_process() -> None:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        port = listener.getsockname()[1]

        assert port_owner(port).pid == os.getpid()
        check_free(HostConfig(port=port), MANAGER_PORTS[:1])  # our own
    assert port_owner(port) == PortOwner()


def test_error_names_process_that_holds_the_port() -> None:
    script = "import socket;s=socket.create_server(('',0));print(s.getsockname()[1],flush=True)"
    with subprocess.Popen(
        [sys.executable, "-c", f"{script};input()"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as other:
        assert other.stdout is not None
        port = int(other.stdout.readline())
        with pytest.raises(Unavailable, match=rf"port {port}/tcp.*\(pid {other.pid}\)"):
            check_free(HostConfig(port=port), MANAGER_PORTS[:1])
        other.communicate("")


def test_clock_skew_and_certificate_dates_are_checked() -> None:
    assert clock.judge_skew("a", timedelta(seconds=1.9)).level is Level.OK
    late = clock.judge_skew("a", timedelta(seconds=30))
    assert late.level is Level.WARNING
    assert "30 s behind manager a" in late.says
    assert clock.judge_skew("a", timedelta(seconds=-90)).level is Level.PROBLEM
    day = timedelta(days=1)
    assert clock.judge_dates(NOW - day, NOW + day, NOW).level is Level.OK
    assert "expired" in clock.judge_dates(NOW - 2 * day, NOW - day, NOW).says
    assert "valid from" in clock.judge_dates(NOW + day, NOW + 2 * day, NOW).says


def test_disk_space_sync_time_and_ownership_are_checked() -> None:
    gigabyte = 10**9
    levels = [
        storage.judge_space("/s", free * gigabyte // 10, 100 * gigabyte).level
        for free in (5, 20, 90)
    ]
    assert levels == ["problem", "warning", "ok"]
    assert "nothing can be created" in storage.judge_space("/s", 10**8, 100 * gigabyte).says
    assert storage.judge_sync("/s", 0.002).level is Level.OK
    assert storage.judge_sync("/s", 0.08).level is Level.WARNING
    assert storage.judge_owner("/s", 1000, 0o711).level is Level.PROBLEM
    assert storage.judge_owner("/s", 0, 0o777 | stat.S_IFDIR).level is Level.PROBLEM
    assert storage.judge_owner("/s", 0, 0o711 | stat.S_IFDIR).level is Level.OK
    assert storage.judge_secret("/s/key", 0o640).helps == "`chmod go= /s/key`"


def test_nearly_full_store_is_a_warning_then_a_problem() -> None:
    found = [
        storage.judge_store(StoreUsage(quota=100 << 20, file=data << 20, data=data << 20))
        for data in (79, 81, 91)
    ]
    assert [finding.level.value for finding in found] == ["ok", "warning", "problem"]
    assert "docker config rm" in found[1].helps


def test_check_that_raises_becomes_a_problem() -> None:
    def breaks(_: CheckedHost) -> Iterable[Finding]:
        raise OSError(errno.EIO, "I/O error")

    found = command.run_check(Check("disk", breaks), CheckedHost(config=HostConfig()))
    assert [finding.level for finding in found] == ["problem"]


def test_findings_are_printed_as_json_and_text() -> None:
    found = [("kernel", ok("fine")), ("disk", problem("full", "empty it"))]
    told = json.loads(command.as_json(found))
    assert told["counts"] == {"ok": 1, "warning": 0, "problem": 1}
    assert told["findings"][1]["helps"] == "empty it"
    text = command.as_text(found, quiet=True)
    assert "fine" not in text
    assert "[FAIL] disk: full\n       empty it\n1 problems" in text


def test_missing_program_yields_status_127() -> None:
    answer = CheckedHost(config=HostConfig()).run(("/nonexistent/program",))
    assert isinstance(answer, ProgramResult)
    assert answer.status == 127


@pytest.mark.parametrize(
    ("path", "version", "level"),
    [
        ("/x/restic", "0.14.0", Level.OK),
        ("/x/restic", "0.12.1", Level.WARNING),
        ("", "", Level.WARNING),
    ],
)
def test_missing_or_old_restic_is_only_a_warning(path: str, version: str, level: Level) -> None:
    assert (
        programs.judge_restic(path, f"restic {version} compiled with go1.19.8").level is level
    )


@pytest.mark.parametrize(
    ("runc", "crun", "wanted"),
    [
        ("1.1.5+ds1", "1.8.1", "runc 1.4.5 and crun 1.32,"),
        ("1.5.3", "1.32", "runc 1.5.4,"),
        ("1.4.5", "1.31", "crun 1.32,"),
        ("1.4.5", "", ""),
        ("1.7.0", "1.32.1", ""),
    ],
)
def test_runtime_with_known_escapes_is_a_warning(runc: str, crun: str, wanted: str) -> None:
    outputs = {"runc": f"runc version {runc}", "crun": crun and f"crun version {crun}"}
    found = list(programs.judge_escapes(outputs))
    assert [finding.level for finding in found] == ["warning"] * bool(wanted)
    assert all(f"install {wanted}" in finding.helps for finding in found)
