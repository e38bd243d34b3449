"""The container of a git job, under the real runtime."""

import asyncio
import os
import secrets
from contextlib import asynccontextmanager, closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from agent.engine.bundle_preparation import HostFeatures
from agent.git import container
from agent.git.jobs import run_git_job
from agent.git.leftovers import JobPlace, remove_git_jobs
from agent.git.output import JobOutput
from agent.runtime.oci import cgroups
from agent.runtime.oci.runtime import OciRuntime, OciSettings
from shoal.common.clock import SystemClock
from shoal.model.git.addresses import Server
from shoal.model.git.jobs import (
    Branches,
    CommitTimes,
    DateCommits,
    DeployCommit,
    GitJob,
    HostKeys,
    ListBranches,
    Remote,
    ScanHostKeys,
)
from shoal.model.git.limits import SCRATCH_FILES
from tests.contract.oci_programs import program, states
from tests.contract.programs.test_git import over_https, over_ssh, server
from tests.polling import eventually
from tests.servers.http_receiver import http_receiver

__all__ = ["program", "server"]

pytestmark = pytest.mark.root


@pytest.fixture
def agent(tmp_path):
    """Starts the parts of an agent that a job uses. Nothing may be left of the jobs."""
    parent, hierarchies = f"/shoaltest-{secrets.token_hex(3)}", cgroups.detect()
    features = HostFeatures(cgroup_parent=parent, cgroup_v2=hierarchies.v2)

    @asynccontextmanager
    async def started(program="runc"):
        settings = OciSettings(root=tmp_path / "oci", cgroup_parent=parent, program=program)
        async with OciRuntime(settings, SystemClock()) as runtime:
            yield SimpleNamespace(
                runtime=runtime, run_directory=tmp_path, host_features=features
            )

    yield started
    left = [
        path for path in hierarchies.directory("pids", parent).glob("git/*") if path.is_dir()
    ]
    eventually(lambda: cgroups.kill_and_remove(hierarchies, parent), bool)
    assert not [*left, *tmp_path.glob("git-jobs/*"), *states(tmp_path / "oci")]


async def run(engine, remote, work):
    job = GitJob(remote, work)
    output = JobOutput(job, SystemClock(), lambda: None)
    return output.last_event(await run_git_job(engine, job, output))


def deploy_of(commit):
    return DeployCommit(app="shop", branch="main", commit=commit, token="", request_id="a")


async def test_jobs_run_with_the_hosts_programs(agent, server, program):
    shop = server.create("shop")
    commit, ssh = shop.push({}, "Add \x1b[2J" + "x" * 100_000), over_ssh(server, shop)
    async with agent(program) as engine:
        scanned, listed = (
            await run(engine, ssh, ScanHostKeys()),
            await run(engine, ssh, ListBranches()),
        )
        deployed = await run(engine, over_https(server, shop), deploy_of(commit))
        dated = await run(engine, ssh, DateCommits((commit,)))
    assert dated.result == CommitTimes({commit: int(shop.git("log", "--format=%ct"))})
    assert scanned.result == HostKeys((server.host_key,)), scanned
    assert listed.result == Branches({"main": commit}, "main"), listed
    assert "is set but empty" in deployed.result.message, deployed  # the test has no cluster
    assert deployed.lines[0].text.startswith(f"Fetching {commit[:12]} of main")
    assert deployed.commit.message.startswith("Add \\x1b[2J")
    assert len(deployed.commit.message) < 2000


async def test_job_has_no_privileges_and_ends_when_cancelled(agent, tmp_path, monkeypatch):
    monkeypatch.setenv("OF_THE_AGENT", "1")
    connections = asyncio.Queue()
    silent = await asyncio.start_server(lambda *both: connections.put_nowait(both), "127.0.0.1")
    url = f"http://127.0.0.1:{silent.sockets[0].getsockname()[1]}/a.git"
    with closing(silent):
        async with agent() as engine, asyncio.TaskGroup() as group:
            job = group.create_task(
                run(engine, Remote(url=url, password="hunter2"), ListBranches())
            )
            reader, writer = await connections.get()
            pids = await engine.runtime.pids(*engine.runtime.containers())
            await asyncio.to_thread(check_processes, pids, tmp_path)
            job.cancel()
            await reader.read()
            writer.close()


def check_processes(pids, data_directory):
    for process in (Path(f"/proc/{pid}") for pid in pids):
        status = (process / "status").read_text()
        for line in ("Uid:\t65534", "CapBnd:\t" + "0" * 16, "NoNewPrivs:\t1", "Seccomp:\t2"):
            assert line in status
        given = (process / "cmdline").read_text() + (process / "environ").read_text()
        assert "hunter2" not in given
        assert "OF_THE_AGENT" not in given
    root = process / "root"
    assert sorted(os.listdir(root / "code")) == ["proto", "shoal"]
    for path in (data_directory, __file__, "/etc/shadow", "/root", "/run", "/var"):
        assert not os.path.exists(f"{root}{path}")
    mounts = [line.split() for line in (process / "mounts").read_text().splitlines()]
    writable = {row[1].split("/")[1] for row in mounts if row[3].startswith("rw")}
    assert writable <= {"dev", "proc", "sys", "git", "tmp"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limit", "files", "text"),
    [
        (
            {"tmpfs": {"/git": "size=1m,mode=1777"}},
            {"a": os.urandom(2 << 20)},
            "over the limit",
        ),
        ({"tmpfs": {"/git": "size=1m,mode=1777"}}, {"a": b"a" * (2 << 20)}, "over the limit"),
        (
            {"tmpfs": {"/git": "nr_inodes=150,mode=1777"}},
            {str(name): "" for name in range(200)},
            "over the limit",
        ),
        (
            {"memory": 96 << 20, "memory_swap": 96 << 20},
            {"a": b"a" * (99 << 20)},
            "out of memory",
        ),
    ],
    ids=["download", "files", "number", "memory"],
)
async def test_large_commit_is_refused(agent, server, monkeypatch, limit, files, text):
    monkeypatch.setattr(container, "_HOST_CONFIG", replace(container._HOST_CONFIG, **limit))
    shop = server.create("shop")
    async with agent() as engine:
        event = await run(engine, over_https(server, shop), deploy_of(shop.push(files)))
    assert (text in event.result.message, event.result.is_temporary) == (True, False), event


@pytest.mark.parametrize("is_started", [False, True])
async def test_next_agent_removes_the_container(agent, is_started):
    async with agent() as engine:
        place = JobPlace(engine, secrets.token_hex(32))
        spec = container.prepare_container(place, Server("https", "127.0.0.1", 443))
        await engine.runtime.create(place.bundle(spec))
        if is_started:
            await engine.runtime.start(place.id)
    async with agent() as engine:
        await remove_git_jobs(engine)


@pytest.mark.slow
async def test_job_uses_the_agents_cas_and_proxy(agent, server, monkeypatch):
    shop = server.create("shop", is_public=True)
    server.ca.chmod(0o600)
    monkeypatch.setenv("SSL_CERT_FILE", str(server.ca))
    with http_receiver() as proxy:
        for name in ("HTTP_PROXY", "HTTPS_PROXY"):
            monkeypatch.setenv(name, proxy.url)
        async with agent() as engine:
            direct = await run(engine, Remote(url=shop.https_url), ListBranches())
            await run(engine, Remote(url="http://git.invalid/a.git"), ListBranches())
    assert direct.result == Branches({})
    assert proxy.requests[0].path.startswith("http://git.invalid/a.git/info/refs")


async def test_code_that_only_root_can_read_is_reported(agent, tmp_path, monkeypatch):
    (tmp_path / "private.py").touch(0o600)
    monkeypatch.setattr(container.shoal, "__file__", str(tmp_path / "private.py"))
    async with agent() as engine:
        event = await run(engine, Remote(url="https://127.0.0.1/a"), ListBranches())
    assert "chmod -R o+rX" in event.result.message


async def test_host_without_git_says_what_to_install(agent, monkeypatch):
    monkeypatch.setattr(container, "_GIT", ("/nonexistent/git",))
    async with agent() as engine:
        event = await run(engine, Remote(url="https://127.0.0.1/a"), ListBranches())
    assert "apt-get install git openssh-client" in event.result.message


@pytest.mark.slow
@pytest.mark.parametrize(
    ("files", "text"),
    [(SCRATCH_FILES, "is set but empty"), (2 * SCRATCH_FILES, "over the limit")],
)
async def test_stated_number_of_files_fits(agent, server, files, text):
    shop = server.create("shop")
    shop.push({str(name): str(name) for name in range(1000)})
    folder = shop.git("rev-parse", "HEAD^{tree}")
    rows = "".join(f"040000 tree {folder}\t{name}\n" for name in range(files // 1000))
    commit = shop.git("commit-tree", "-m", "Many", shop.git("mktree", text=rows))
    shop.git("push", "--force", str(shop.bare), f"{commit}:refs/heads/main")
    async with agent() as engine:
        event = await run(engine, over_https(server, shop), deploy_of(commit))
    assert text in event.result.message
