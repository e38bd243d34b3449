"""The channels of an SSH login, against a real sshd."""

import asyncio
import sys
from contextlib import AsyncExitStack, closing, suppress

import pytest
from msgspec.structs import replace

from shoal.cli.client.command import connect
from shoal.cli.client.endpoint import ssh_endpoint
from shoal.common.engine_http.server import EngineServer
from shoal.model.errors import FailedPrecondition, Unavailable
from tests.integration.client import test_transports
from tests.integration.client.ssh_server import needs_sshd, ssh_server, write_program
from tests.loopback import free_port
from tests.polling import until

pytestmark = [pytest.mark.root, needs_sshd]
api, router = test_transports.api, test_transports.router


@pytest.fixture
def settings():
    return ""


@pytest.fixture
def url(api, tmp_path, monkeypatch, settings):
    with ssh_server(api.parents[1], tmp_path, monkeypatch, settings) as address:
        before_shoal(tmp_path, ":")
        yield address


def before_shoal(tmp_path, script):
    shoal = f'exec {sys.executable} -P -m shoal.cli "$@"'
    write_program(tmp_path / "host/shoal", f"echo >>{tmp_path}/channels; {script}; {shoal}")


def channels(tmp_path):
    return (tmp_path / "channels").read_text().count("\n")


def logins(tmp_path):
    return (tmp_path / "log").read_text().count("Accepted publickey")


def with_spares(url, count):
    return connect(replace(ssh_endpoint(url), spare_channels=count))


async def echo(client):
    assert await client.call("POST", "/echo", list, body=b"ab", query={"q": "c"}) == ["c", 2]


async def hijack_at_once(client, count):
    async with AsyncExitStack() as stack:
        streams = [
            await stack.enter_async_context(client.hijack("/count")) for _ in range(count)
        ]
        for reader, writer in streams:
            writer.write_eof()
            assert await reader.read() == b"0"


async def test_first_channel_carries_the_requests(url, tmp_path):
    async with with_spares(url, 0) as client:
        await echo(client)
        await echo(client)
    assert (channels(tmp_path), logins(tmp_path)) == (1, 1)


@pytest.mark.slow
async def test_spare_channels_are_opened_in_advance_and_used(url, tmp_path):
    async with with_spares(url, 2) as client:
        await until(lambda: channels(tmp_path) == 3)
        await hijack_at_once(client, 2)
        await echo(client)
    assert (channels(tmp_path), logins(tmp_path)) == (3, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("settings", "allowed"), [("MaxSessions 1", 1), ("MaxSessions 2", 2)])
async def test_refused_spare_channel_causes_no_second_login(url, tmp_path, allowed):
    async with with_spares(url, 2) as client:
        await until(lambda: "no more sessions" in (tmp_path / "log").read_text())
        await hijack_at_once(client, allowed)
    assert logins(tmp_path) == 1


@pytest.mark.slow
async def test_channel_that_the_host_has_closed_is_not_used(url, router, tmp_path):
    socket = tmp_path / "s"
    shoal = f'{sys.executable} -P -m shoal.cli "$@"; : >{tmp_path}/ended'
    write_program(tmp_path / "host/shoal", shoal)
    async with AsyncExitStack() as stack:
        async with EngineServer(router) as first:
            await first.serve_unix(socket)
            client = await stack.enter_async_context(with_spares(f"{url}{socket}", 0))
        await until((tmp_path / "ended").exists)
        await asyncio.sleep(1)  # the channel's end passes through sshd and ssh
        await (await stack.enter_async_context(EngineServer(router))).serve_unix(socket)
        await echo(client)


@pytest.mark.slow
async def test_channel_is_not_kept_if_the_server_closes_after_each_response(url, tmp_path):
    async def respond_once(reader, writer):
        with closing(writer), suppress(asyncio.IncompleteReadError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")

    async with (
        await asyncio.start_unix_server(respond_once, tmp_path / "s"),
        with_spares(f"{url}{tmp_path}/s", 0) as client,
    ):
        await client.send("POST", "/a")
    assert logins(tmp_path) == 1


@pytest.mark.slow
@pytest.mark.parametrize("text", ["Hi", "Welcome to this host, which has many lines"])
async def test_text_of_the_login_shell_is_skipped(url, tmp_path, text):
    (tmp_path / ".bashrc").write_text(f"echo {text}")
    async with with_spares(url, 1) as client:
        await hijack_at_once(client, 3)


@pytest.mark.slow
@pytest.mark.parametrize("settings", ["MaxSessions 1"])
async def test_text_of_the_login_shell_causes_no_second_login(url, tmp_path):
    (tmp_path / ".bashrc").write_text("echo Welcome to this host")
    async with with_spares(url, 0) as client:
        await echo(client)
    assert logins(tmp_path) == 1


@pytest.mark.slow
@pytest.mark.parametrize("settings", ["ForceCommand shoal dial-stdio"])
async def test_account_that_is_restricted_to_the_command_works_unless_it_prints(url, tmp_path):
    async with with_spares(url, 1) as client:
        await hijack_at_once(client, 2)
    before_shoal(tmp_path, "echo Welcome")
    with pytest.raises(FailedPrecondition, match="prints 'Welcome"):
        await with_spares(url, 1).__aenter__()


@pytest.mark.slow
async def test_failed_login_is_reported_with_the_reason_of_ssh(url, tmp_path):
    with pytest.raises(Unavailable, match=r"Connection refused$"):
        await with_spares(f"ssh://127.0.0.1:{free_port()}", 2).__aenter__()
    (tmp_path / "key.pub").unlink()  # the authorized keys
    with pytest.raises(Unavailable, match=r"Permission denied \(publickey\)\. Load your key"):
        await with_spares(url, 2).__aenter__()
