"""`shoal git` against a fake manager: what it sends, and what it makes of the answers."""

import io
import json
from contextlib import nullcontext

import pytest
from msgspec.structs import replace

from shoal.cli import subcommands
from shoal.model.api.apps.git_grants import GrantsStatus
from shoal.model.api.apps.git_sources import BranchStatus, LogEvent, SourceStatus
from shoal.model.apps.records import Commit
from shoal.model.apps.risks import RiskyChange
from shoal.model.errors import FailedPrecondition, InvalidArgument, Unavailable
from tests.integration.client import test_rollout
from tests.integration.client.test_canary_commands import parse
from tests.integration.client.test_rollout import answer

client, router = test_rollout.client, test_rollout.router

GIT = "/shoal/v1/apps/shop/git"
URL = "git@git.test:shop.git"
QUEUED = BranchStatus(
    branch="main", app="shop", state="queued", commit=Commit(id="a" * 40, message="Add a cart")
)
LIVE = replace(QUEUED, state="deployed", urls=("https://shop.test",))
SOURCE = SourceStatus(
    app="shop",
    url=URL,
    branch="main",
    deploy_key="ssh-ed25519 AAAA",
    host_keys=("SHA256:pinned",),
    webhook_url="https://hooks.test/secret",
    head=QUEUED,
)


def waiting(*messages):
    risks = tuple(RiskyChange(kind="value-lost", service="", message=text) for text in messages)
    return replace(QUEUED, state="unconfirmed", risks=risks)


@pytest.fixture
def shoal(client, capsys, monkeypatch):
    monkeypatch.setattr("shoal.common.aio.polling.FIRST_SECONDS", 0)
    monkeypatch.setattr(subcommands, "run_with_client", lambda a, verb, **_: verb(client, a))

    async def run(line):
        arguments = parse(f"git {line}")
        return await arguments.action(arguments), "".join(capsys.readouterr())

    return run


@pytest.fixture
def sent(client, monkeypatch):
    bodies, call = [], client.call

    def recording(*words, body=None, **options):
        bodies.extend(filter(None, [body]))
        return call(*words, body=body, **options)

    monkeypatch.setattr(client, "call", recording)
    return bodies


@pytest.mark.parametrize(
    ("state", "expected"),
    [("deployed", 0), ("unchanged", 0), ("failed", 1), ("skipped", 1), ("newer state", 1)],
)
async def test_add_prints_the_key_and_exits_by_the_result(shoal, router, state, expected):
    answer(router, "PUT", GIT, SOURCE)
    end = LogEvent(lines=("Building",), status=replace(LIVE, state=state))
    answer(router, "GET", f"{GIT}/log", end)
    status, output = await shoal(f"add shop {URL}")
    assert status == expected
    assert ("shop runs aaaaaaa Add a cart\n  https://shop.test" in output) == (not expected)
    for text in (SOURCE.deploy_key, *SOURCE.host_keys, SOURCE.webhook_url, "Building"):
        assert text in output


async def test_add_sends_only_what_is_given(shoal, router, sent, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\r\ns3cret\r\n  \n")))
    answer(router, "PUT", GIT, SOURCE)
    flags = "--review a/* --review b --refresh none -f none --token-stdin --detach"
    assert (await shoal(f"add shop {URL} {flags}"))[0] == 0
    given = {"review": ("a/*", "b"), "refresh": "", "files": (), "token": "s3cret"}
    assert sent == [type(sent[0])(url=URL, **given)]


async def test_add_succeeds_without_access_only_if_a_key_is_to_be_added(shoal, router):
    denied = replace(SOURCE, head=None, error="Permission denied", is_denied=True)
    answer(
        router,
        "PUT",
        GIT,
        denied,
        replace(denied, deploy_key=""),
        replace(denied, is_denied=False),
    )
    status, output = await shoal(f"add shop {URL}")
    assert (status, "Nothing is deployed" in output) == (0, True)
    for flags in ("", "--detach"):
        with pytest.raises(FailedPrecondition, match="Permission denied"):
            await shoal(f"add shop {URL} {flags}")


async def test_sync_follows_over_a_leader_change_and_repeats_no_line(shoal, router):
    answer(router, "GET", GIT, SOURCE)
    answer(router, "POST", f"{GIT}/sync", SOURCE)
    answer(
        router,
        "GET",
        f"{GIT}/log",
        LogEvent(lines=("one",)),
        Unavailable("no leader"),
        LogEvent(lines=("one", "two")),
        LogEvent(lines=("anew",), status=LIVE),
    )
    status, output = await shoal("sync shop")
    lines = [line for line in output.splitlines() if not line.startswith("Retrying")]
    assert (status, lines[-4:]) == (0, ["one", "two", "The deploy has begun again.", "anew"])


async def test_sync_fails_if_the_poll_fails_although_the_last_commit_is_live(shoal, router):
    answer(router, "GET", GIT, SOURCE)
    answer(router, "POST", f"{GIT}/sync", replace(SOURCE, head=LIVE, error="no route"))
    with pytest.raises(FailedPrecondition, match="no route"):
        await shoal("sync shop")


@pytest.mark.parametrize(
    ("url", "key", "advice"),
    [
        (URL, "ssh-x", "git ls shop.*https:// URL and --token-stdin"),
        ("https://git.test/a", "", "--token-stdin.*--username NAME"),
        ("git://git.test/a", "", "URL. If it is private"),
    ],
)
async def test_sync_says_how_to_get_access(shoal, router, url, key, advice):
    denied = replace(SOURCE, error="Permission denied", is_denied=True, deploy_key=key, url=url)
    answer(router, "GET", GIT, denied)
    answer(router, "POST", f"{GIT}/sync", denied)
    with pytest.raises(FailedPrecondition, match=advice):
        await shoal("sync shop")


async def test_yes_confirms_the_waiting_risks_and_no_later_ones(shoal, router, sent):
    answer(router, "GET", GIT, replace(SOURCE, head=waiting("old")))
    answer(router, "POST", f"{GIT}/sync", SOURCE)
    answer(router, "GET", f"{GIT}/log", LogEvent(status=waiting("old", "new")))
    status, output = await shoal("sync shop --yes")
    assert (status, [request.confirmed for request in sent]) == (1, [("old",)])
    assert sent[0].commit == QUEUED.commit.id
    assert "warning: new" in output


async def test_sync_asks_about_risks_only_on_a_terminal(shoal, router, sent, monkeypatch):
    async def confirm(lines, terminal):
        asked.extend(lines)

    monkeypatch.setattr("shoal.cli.consent.controlling_terminal", nullcontext)
    asked, risky = [], replace(SOURCE, head=waiting("data"))
    answer(router, "GET", GIT, risky, risky)
    answer(router, "POST", f"{GIT}/sync", risky, risky, replace(SOURCE, head=LIVE))
    with pytest.raises(FailedPrecondition, match="--accept value-lost"):
        await shoal("sync shop")
    monkeypatch.setattr("shoal.cli.consent.has_terminal", lambda: True)
    monkeypatch.setattr("shoal.cli.consent.confirm", confirm)
    assert (await shoal("sync shop"))[0] == 0
    assert asked == ["warning: data"]
    assert [request.confirmed for request in sent] == [(), (), ("data",)]


@pytest.mark.parametrize("line", ["ls shop", "logs shop", "sync shop", "rm shop"])
async def test_text_from_the_repository_stays_text(shoal, router, line):
    text = "a\x1b]0;title\x07\x9b2J\r\u202eb"
    head = replace(
        waiting(text), state="failed", branch=text, message=text, commit=Commit(id=text)
    )
    source = replace(SOURCE, url=text, branch=text, head=head, reviews=(head,))
    for method, path in (("GET", GIT), ("DELETE", GIT), ("POST", f"{GIT}/sync")):
        answer(router, method, path, source)
    answer(router, "GET", f"{GIT}/log", LogEvent(lines=(text,), status=head))
    assert (await shoal(line))[1].replace("\n", "").isprintable()


async def test_ls_has_a_row_for_each_branch_and_says_what_is_wrong(shoal, router):
    review = replace(QUEUED, app="shop-x", branch="x", state="failed", message="no such table")
    unseen = SourceStatus(app="wiki", url=URL, error="no route")
    sources = [replace(SOURCE, head=LIVE, reviews=(review,)), unseen]
    answer(router, "GET", "/shoal/v1/git", sources, sources)
    _, output = await shoal("ls")
    assert [line.split()[:4] for line in output.splitlines()[1:4]] == [
        ["shop", "main", "deployed", "https://shop.test"],
        ["shop-x", "x", "failed", "-"],
        ["wiki", "-", "-", "-"],
    ]
    assert output.endswith("\nshop-x: no such table\n\nwiki: no route\n")
    assert len(json.loads((await shoal("ls --json"))[1])) == 2


async def test_rm_says_what_becomes_of_review_apps(shoal, router):
    answer(router, "DELETE", GIT, replace(SOURCE, notices=("1 review app will be removed",)))
    assert (await shoal("rm shop"))[1].endswith("stays.\n1 review app will be removed\n")


async def test_host_key_is_read_from_a_file_with_public_keys(shoal, router, sent, tmp_path):
    answer(router, "PUT", GIT, SOURCE)
    file = tmp_path / "key"
    for refused in (" \n", "-----BEGIN OPENSSH PRIVATE KEY-----", "A" * 70_000):
        file.write_text(refused)
        with pytest.raises(InvalidArgument, match="must hold the server's public keys"):
            await shoal(f"add shop {URL} -d --host-key {file}")
    file.write_text("ssh-ed25519 AAAA", encoding="utf-8-sig")
    await shoal(f"add shop {URL} -d --host-key {file}")
    assert [request.host_key for request in sent] == ["ssh-ed25519 AAAA"]


async def test_login_takes_a_json_key_of_several_lines(shoal, router, sent, monkeypatch):
    key = json.dumps({"type": "service_account", "private_key": "a\nb\n"}, indent=2)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(f"{key}\n".encode())))
    status = GrantsStatus(app="shop", url=URL, branch="main")
    answer(router, "GET", f"{GIT}/grants", status)
    answer(router, "POST", "/auth", {})
    answer(router, "POST", f"{GIT}/grants", status)
    assert (await shoal("login shop r.test/a -u _json_key --password-stdin"))[0] == 0
    assert sent[0]["password"] == sent[1].password == key
