"""Polls and fetches of a git job, from real servers."""

import asyncio
import base64
import os
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from manager.automation.git.credentials import new_deploy_key
from shoal.cli.compose.git_facts import project_commit, tracked_files
from shoal.cli.compose.origin import project_origin, repository_name
from shoal.cli.git_job import server as polls
from shoal.cli.git_job.fetch import check_out
from shoal.cli.git_job.program import run_job
from shoal.cli.git_job.server import JobFailed
from shoal.common.aio.child_processes import child_process
from shoal.common.outbound.sandbox_uplink import NO_UPLINK
from shoal.model.errors import ResourceExhausted
from shoal.model.git import limits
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
from tests.integration.client.ssh_server import is_listening
from tests.loopback import free_port
from tests.polling import eventually
from tests.servers.git_server import git_server

pytestmark = pytest.mark.root


@pytest.fixture
def server():
    with git_server() as started:
        yield started


@pytest.fixture
def other():
    with git_server() as started:
        yield started


def over_ssh(server, repository):
    private, public = server.new_key()
    server.authorize(public)
    return Remote(url=repository.ssh_url, private_key=private, host_keys=(server.host_key,))


def over_https(server, repository):
    return Remote(url=repository.https_url, password=server.token, ca=server.ca.read_text())


async def result_of(remote, work, scratch):
    return await run_job(GitJob(remote, work), scratch, lambda _: None)


@pytest.mark.parametrize("login", [over_ssh, over_https])
async def test_commit_is_checked_out_with_nested_submodules(server, login, tmp_path):
    shop, lib, deep = map(server.create, ("acme/shop", "acme/lib", "other/deep"))
    pinned = lib.add_submodule("deep", "../../other/deep.git", deep.push({"d": "1"}))
    lib.push({"later": ""})
    shop.push({"app/a": "1"})
    commit = shop.add_submodule("app/lib", "../lib.git", pinned)
    shop.push({"app/a": "2"})
    remote = login(server, shop)
    app = (await check_out(remote, "main", commit, tmp_path)).root / "app"
    assert (app / "a").read_text() == (app / "lib/deep/d").read_text() == "1"
    assert tracked_files(app, app) == {"a", "lib/.gitmodules", "lib/deep/d"}
    assert (project_commit(app).id, project_commit(app).is_dirty) == (commit, False)
    assert project_origin(app).repository == f"{repository_name(shop.ssh_url)}/app"
    assert all(path.is_file() for path in app.parent.rglob(".git"))
    left = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    header = base64.b64encode(f"x-access-token:{server.token}".encode())
    assert not [text for text in (b"PRIVATE", server.token.encode(), header) if text in left]


async def test_poll_lists_only_branches(server, tmp_path):
    shop = server.create("shop")
    remote = over_https(server, shop)
    assert await result_of(remote, ListBranches(), tmp_path) == Branches({})
    names = ("main", "HEAD/x", "x/refs/heads/main", "größe\u2028$(a)")
    heads = {name: shop.push({}, name, branch=name) for name in names}
    shop.git("push", str(shop.bare), "HEAD:refs/tags/main", "HEAD:refs/pull/refs/heads/a")
    assert await result_of(remote, ListBranches(), tmp_path) == Branches(heads, "main")


async def test_token_is_sent_with_any_characters_and_user(server, tmp_path):
    server.token = "a@b:c/d%20 e"
    remote = replace(over_https(server, server.create("shop")), username="ada")
    assert await result_of(remote, ListBranches(), tmp_path) == Branches({})
    assert base64.b64decode(server.authorizations[0][6:]) == b"ada:a@b:c/d%20 e"


@pytest.mark.slow
async def test_failed_polls_say_why(server, tmp_path):
    shop = server.create("shop")
    ssh, https = over_ssh(server, shop), over_https(server, shop)
    private, public = server.new_key("unknown")

    async def check(remote, text, *, is_denied):
        failed = await result_of(remote, ListBranches(), tmp_path)
        assert text in failed.message
        assert (failed.is_temporary, failed.is_denied) == (True, is_denied), failed

    await check(replace(ssh, private_key=private), "Permission denied", is_denied=True)
    await check(replace(ssh, url=f"{ssh.url}x"), "Repository not found", is_denied=True)
    await check(replace(ssh, host_keys=(public,)), "pinned host key", is_denied=False)
    await check(replace(ssh, host_keys=()), "pinned host key", is_denied=False)
    await check(replace(https, password="wrong"), "Authentication failed", is_denied=True)
    await check(replace(https, password=""), "Authentication failed", is_denied=True)
    await check(replace(https, url=f"{https.url}x"), "not found", is_denied=True)
    await check(replace(https, ca=""), "--ca FILE", is_denied=False)
    assert await result_of(ssh, ScanHostKeys(), tmp_path) == HostKeys((server.host_key,))
    server.stop()
    await check(ssh, "Connection refused", is_denied=False)
    await check(https, "connect", is_denied=False)
    assert "no SSH server" in (await result_of(ssh, ScanHostKeys(), tmp_path)).message


async def test_token_follows_no_redirect(server, other, tmp_path):
    remote = over_https(server, server.create("shop"))
    server.redirect = f"https://{other.address}:{other.https_port}"
    remote = replace(remote, ca=remote.ca + other.ca.read_text())
    assert "It redirects" in (await result_of(remote, ListBranches(), tmp_path)).message
    assert not other.authorizations


async def test_public_submodule_on_another_port_gets_no_token(server, other, tmp_path):
    shop, lib = server.create("shop"), other.create("lib", is_public=True)
    commit = shop.add_submodule("lib", lib.https_url, lib.push({"a": "1"}))
    remote = replace(over_https(server, shop), ca=server.ca.read_text() + other.ca.read_text())
    assert ((await check_out(remote, "main", commit, tmp_path)).root / "lib/a").exists()
    assert set(other.authorizations) == {""}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["ssh", "private", "path", "file", "ext", "option"])
async def test_other_submodules_are_refused_with_advice(server, other, kind, tmp_path):
    shop, lib = server.create("shop"), other.create("lib")
    url = {
        "ssh": lib.ssh_url,
        "private": lib.https_url,
        "path": str(lib.bare),
        "file": f"file://{lib.bare}",
        "ext": "ext::true",
        "option": "-u:true",
    }[kind]
    commit = shop.add_submodule("lib", url, lib.push({"a": "1"}))
    remote = replace(over_ssh(server, shop), ca=other.ca.read_text())
    with pytest.raises(JobFailed, match=r"submodule lib: .* needs a relative URL") as failure:
        await check_out(remote, "main", commit, tmp_path)
    assert not failure.value.result.is_temporary
    assert "onnection" not in (other.place / "sshd.log").read_text()
    assert not any(other.authorizations)


@pytest.mark.slow
async def test_server_without_single_commits_sends_the_branch(server, tmp_path):
    serve = server.place / "serve"
    serve.write_text(f"unset GIT_PROTOCOL\n{serve.read_text()}")
    shop = server.create("shop")
    remote, commit = over_ssh(server, shop), shop.push({"a": "1"})
    shop.push({"a": "2"})
    assert ((await check_out(remote, "main", commit, tmp_path)).root / "a").read_text() == "1"


@pytest.mark.slow
async def test_public_repository_is_fetched_from_git_daemon(server, tmp_path):
    commit, port = server.create("shop").push({"a": "1"}), free_port()
    options = (
        "--export-all",
        "--listen=127.0.0.1",
        f"--port={port}",
        f"--base-path={server.root}",
    )
    async with child_process("git", "daemon", *options):
        await asyncio.to_thread(eventually, lambda: is_listening(port), bool)
        checkout = await check_out(
            Remote(url=f"git://127.0.0.1:{port}/shop.git"), "main", commit, tmp_path
        )
    assert (checkout.root / "a").read_text() == "1"


async def test_commit_that_is_gone_is_a_temporary_failure(server, tmp_path):
    shop = server.create("shop")
    shop.push({})
    with pytest.raises(JobFailed, match="does not have commit") as failure:
        await check_out(over_https(server, shop), "main", "1" * 40, tmp_path)
    assert failure.value.result.is_temporary


async def test_lfs_pointers_are_found(server, tmp_path):
    shop, pointer = server.create("shop"), "version https://git-lfs.github.com/spec/v1\n"
    files = {".gitattributes": "*.png filter=lfs", "a.png": pointer, "b.png": "", "c": pointer}
    checkout = await check_out(over_https(server, shop), "main", shop.push(files), tmp_path)
    assert checkout.lfs_pointers == (checkout.root / "a.png",)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "text"),
    [("nosuch", "no directory nosuch"), ("link", "leads out"), ("..", "leads out")],
)
async def test_path_must_be_a_directory_of_the_commit(server, path, text, tmp_path):
    shop = server.create("shop")
    commit = shop.push({"link": Path(tmp_path)})
    work = DeployCommit(
        app="a", branch="main", commit=commit, token="", request_id="", path=path
    )
    failed = await result_of(over_https(server, shop), work, tmp_path)
    assert (text in failed.message, failed.is_temporary) == (True, False)


async def test_silent_server_is_left_at_the_time_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "POLL_SECONDS", 0.2)
    held = []
    with closing(
        await asyncio.start_server(lambda _, w: held.append(w), "127.0.0.1")
    ) as silent:
        remote = Remote(url=f"http://127.0.0.1:{silent.sockets[0].getsockname()[1]}/a.git")
        with pytest.raises(JobFailed, match="time limit"):
            await polls.list_branches(remote, tmp_path)
        for writer in held:
            writer.close()


@pytest.mark.parametrize("work", [ListBranches(), ScanHostKeys()])
async def test_sandbox_without_uplink_refuses_a_name(work, tmp_path, monkeypatch):
    monkeypatch.setenv(NO_UPLINK, "1")
    failed = await result_of(Remote(url="git@git.invalid:a"), work, tmp_path)
    assert "sandbox has no uplink" in failed.message


async def test_poll_without_the_default_branch_downloads_no_tags(server, tmp_path):
    shop = server.create("shop")
    commit = shop.push({})
    tags = "".join(f"{commit} refs/tags/{number}\n" for number in range(2000))
    (shop.bare / "packed-refs").write_text(tags)
    listed = await result_of(
        over_https(server, shop), ListBranches(with_default=False), tmp_path
    )
    assert listed == Branches({"main": commit}, None)
    assert server.sent < 1000


@pytest.mark.parametrize("is_public", [True, False])
async def test_lone_user_name_is_sent_only_after_a_refusal(server, is_public, tmp_path):
    shop = server.create("shop", is_public=is_public)
    commit, name = shop.push({"a": "1"}), "alice" if is_public else server.token
    remote = replace(over_https(server, shop), username=name, password=name)
    assert (await result_of(remote, ListBranches(), tmp_path)).heads == {"main": commit}
    assert ((await check_out(remote, "main", commit, tmp_path)).root / "a").exists()
    assert any(server.authorizations) != is_public


async def test_submodules_of_the_same_host_are_fetched_with_the_token(server, tmp_path):
    shop, lib = server.create("acme/shop"), server.create("acme/lib")
    pinned = lib.push({"a": "1"})
    shop.add_submodule("one", f"git@{server.address}:acme/lib.git", pinned)
    shop.add_submodule("two", lib.ssh_url, pinned)
    commit = shop.add_submodule("three", lib.https_url, pinned)
    checkout = await check_out(over_https(server, shop), "main", commit, tmp_path)
    assert len(list(checkout.root.glob("*/a"))) == 3


@pytest.mark.parametrize("filters", ["true", "false"])
async def test_commits_are_dated_without_their_files(server, filters, tmp_path):
    shop = server.create("shop")
    shop.git("-C", str(shop.bare), "config", "uploadpack.allowFilter", filters)
    commits = tuple(shop.push({"a": os.urandom(50_000)}, branch=name) for name in ("main", "b"))
    times = await result_of(over_https(server, shop), DateCommits(commits), tmp_path)
    assert times == CommitTimes(
        {c: int(shop.git("log", "-1", "--format=%ct", c)) for c in commits}
    )
    assert (server.sent < 5000) == (filters == "true")


async def test_too_many_files_are_refused_before_the_checkout(server, tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "SCRATCH_FILES", 2)
    shop = server.create("shop")
    commit = shop.push(dict.fromkeys(("a", "b", "c/d"), ""))
    with pytest.raises(ResourceExhausted, match="limit of 2 files"):
        await check_out(over_https(server, shop), "main", commit, tmp_path)
    assert not (tmp_path / "checkout/a").exists()


@pytest.mark.slow
async def test_rsa_deploy_key_logs_in(server, tmp_path):
    private, public = new_deploy_key("shop", Server("ssh", "ssh.dev.azure.com", 22))
    server.authorize(public)
    remote = replace(over_ssh(server, server.create("shop")), private_key=private)
    assert await result_of(remote, ListBranches(), tmp_path) == Branches({})
