"""Builds and backups rank below services, and a stalled share delays only its own users."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from agent.runtime.oci import cgroups
from shoal.common.clock import SystemClock
from shoal.model.errors import ClusterError
from tests.e2e.backup_client import shoal
from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster, pid_of
from tests.e2e.volume_jobs import Bench
from tests.polling import eventually
from tests.servers.stallable_share import stallable_share

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

CGROUPS = cgroups.detect()
SLEEP = ("--stop-signal=KILL", "busybox", "sleep", "9999")
HOLD_60_MB = "dd if=/dev/zero bs=60M count=1 | sleep 9999"
TAKE_50_MB = "dd if=/dev/zero of=/dev/null bs=50M count=1"


@pytest.fixture(scope="module")
def node(images: None) -> Iterator[Cluster]:
    found = Cluster(f"rank{os.getpid() % 100000}")
    try:
        found.up(1, 0)
        found.load("busybox-latest")
        yield found
    finally:
        found.sandbox("down")


@pytest.fixture
def bench(node: Cluster, tmp_path: Path) -> Iterator[Bench]:
    found = Bench(node, tmp_path)
    yield found
    found.clean_up()


def cgroup_of(pid: int | str) -> str:
    lines = Path(f"/proc/{pid}/cgroup").read_text().splitlines()
    return next(line.split(":")[2] for line in lines if CGROUPS.v2 or ":memory:" in line)


def host_cgroup(node: Cluster, service: str) -> str:
    return cgroup_of(pid_of(node, "m1", service)).partition("/docker/")[0]


def holds_its_memory(node: Cluster, service: str) -> bool:
    stats = cgroups.read_stats(CGROUPS, cgroup_of(pid_of(node, "m1", service)), SystemClock())
    return stats.memory_usage > 60 << 20


@contextmanager
def memory_limit(group: str, megabytes: int) -> Iterator[None]:
    """Make a cgroup of the sandbox as small as a small host, without swap."""
    directory = CGROUPS.directory("memory", group)
    limit, swap = "memory.limit_in_bytes", "memory.swappiness"
    if CGROUPS.v2:
        limit, swap = "memory.max", "memory.swap.max"
    before = (directory / limit).read_text()
    (directory / swap).write_text("0")
    (directory / limit).write_text(f"{megabytes}M")
    try:
        yield
    finally:
        (directory / limit).write_text(before)


def build(node: Cluster, command: str, *flags: str) -> str:
    done = subprocess.run(
        ["docker", "-H", node.hosts["m1"]["docker_host"], "build", "--no-cache", *flags, "-"],
        input=f"FROM busybox\nRUN {command}\n",
        env={**os.environ, "DOCKER_BUILDKIT": "0"},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    return done.stdout + done.stderr


@pytest.mark.parametrize("buildkit", [False, True])
def test_small_build_is_killed_before_a_larger_service(
    node: Cluster, bench: Bench, buildkit: bool, tmp_path: Path
) -> None:
    bench.create("db", "/v", "--stop-signal=KILL", "busybox", "sh", "-c", HOLD_60_MB)
    host = host_cgroup(node, "db")
    eventually(partial(holds_its_memory, node, "db"), bool)
    with memory_limit(host, 90):
        if buildkit:
            (tmp_path / "Dockerfile").write_text(f"FROM busybox\nRUN {TAKE_50_MB}\n")
            (config := tmp_path / "config").mkdir()
            said = BuildKitClient(node, "m1", config).build(tmp_path, "").stderr
        else:
            said = build(node, TAKE_50_MB)
    assert "137: the node ran out of memory, and the kernel killed it" in said
    assert holds_its_memory(node, "db")
    weight = "cpu.weight" if CGROUPS.v2 else "cpu.shares"
    builds, services = (
        int((CGROUPS.directory("cpu", f"{host}/{name}") / weight).read_text())
        for name in ("background", "docker")
    )
    assert builds == services // 10


def test_build_error_names_memory_only_after_an_oom_kill(node: Cluster) -> None:
    assert "may use 33.6 MB" in build(
        node, f"{TAKE_50_MB} || exit 2", "-m32m", "--memory-swap=32m"
    )
    assert build(node, "exit 137").strip().endswith("non-zero code: 137")
    said = build(node, "cat /proc/self/cgroup; echo score $(cat /proc/self/oom_score_adj)")
    assert "score 1000" in said
    assert CGROUPS.v2 or "/background/" in said  # on v2, it has a cgroup namespace


async def test_restic_that_is_killed_for_memory_says_so(node: Cluster, bench: Bench) -> None:
    bench.create("files", "/v", *SLEEP)
    bench.inside("files", "echo a >/v/a")
    await bench.back_up("files")
    bench.inside("files", "head -c 40000000 /dev/urandom >/v/b")  # fills restic's buffers
    background = f"{host_cgroup(node, 'files')}/background"
    with (
        memory_limit(background, 16),
        pytest.raises(ClusterError, match="restic backup failed: the node ran out of memory"),
    ):
        await bench.back_up("files")
    assert not list(CGROUPS.directory("memory", background).glob("*-*/"))


async def test_dump_keeps_its_pace_but_dies_before_its_database(
    node: Cluster, bench: Bench
) -> None:
    labels = ("--label=shoal.backup.dump=sh /v/dump", "--label=shoal.backup.restore=cat")
    server = ("--limit-memory=90M", "--stop-signal=KILL", "busybox", "sh", "-c", HOLD_60_MB)
    bench.create("sql", "/v", *labels, *server)
    host = host_cgroup(node, "sql")
    eventually(partial(holds_its_memory, node, "sql"), bool)
    wait = "echo rows; touch /begun; until test -e /go; do sleep 0.1; done"
    bench.inside("sql", f"echo '{wait}; {TAKE_50_MB}' >/v/dump")

    def observe() -> None:
        try:
            bench.inside("sql", "test -e /begun")
            (leaf,) = CGROUPS.directory("cpu", f"{host}/urgent").glob("*/cgroup.procs")
            restic = int(eventually(leaf.read_text, bool))
            assert Path(f"/proc/{restic}/oom_score_adj").read_text() == "1000\n"
            assert os.getpriority(os.PRIO_PROCESS, restic) <= os.getpriority(os.PRIO_PROCESS, 0)
        finally:
            bench.inside("sql", "touch /go")

    with ThreadPoolExecutor() as pool, memory_limit(cgroup_of(pid_of(node, "m1", "sql")), 90):
        observing = pool.submit(observe)
        with pytest.raises(ClusterError, match=r"the dump of service sql .* ran out of memory"):
            await bench.back_up("sql")
        observing.result()
    assert holds_its_memory(node, "sql")


def test_stalled_share_is_a_problem_and_delays_only_its_users(
    node: Cluster, tmp_path: Path
) -> None:
    run = partial(shoal, node, "m1")
    web = {"image": "busybox", "command": "sleep 9999", "stop_signal": "SIGKILL"}
    file = tmp_path / "compose.yaml"
    app = {"services": {"web": web | {"volumes": ["data:/data"]}}, "volumes": {"data": {}}}
    file.write_text(json.dumps(app))
    run("deploy", "--name=shop", f"-f{file}")

    def problems() -> str:
        return json.dumps(node.call("m1", "/shoal/v1/problems"))

    with stallable_share(tmp_path) as share, ThreadPoolExecutor(7) as pool:
        run("backup", "schedule", "0 3 * * *", f"--to={share.path}/backups", "--volumes")
        run("app", "backup", "shop")
        node.docker("m1", "run", "-d", "--name=user", f"-v{share.path}:/nas", *SLEEP)
        share.stall()
        lists = [pool.submit(run, "app", "backups", "shop", status=1) for _ in range(7)]
        titles = (f"directory {share.path}/backups does not", f"share {share.path} does not")
        eventually(problems, lambda text: all(title in text for title in titles), 90, 1)
        run("deploy", "--name=other", f"-f{file}")
        assert all("does not respond" in listed.result() for listed in lists)

        manager = node.pids("m1")["manager"]
        os.kill(manager, signal.SIGTERM)
        eventually(lambda: node.pids("m1")["manager"], lambda pid: pid not in (None, manager))
        share.resume()
        eventually(
            problems, lambda text: text != "null" and "does not respond" not in text, 90, 1
        )
        assert "data" in run("app", "backups", "shop")
        node.docker("m1", "rm", "-f", "user")
