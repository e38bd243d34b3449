"""The client against the real API server, over a Unix socket, TLS and a real sshd."""

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from pathlib import Path

import pytest
from aiohttp import web

from agent.api.listeners.tcp_access import TcpAccess
from agent.loops import run_once
from shoal.cli.client.api import Client
from shoal.cli.client.command import connect
from shoal.cli.client.endpoint import find_endpoint
from shoal.cli.client.version_check import check_version
from shoal.common.clock import SystemClock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.config import HostConfig
from shoal.model.errors import ClusterError, FailedPrecondition, NotFound
from tests.integration.client.ssh_server import (
    is_listening,
    needs_sshd,
    ssh_server,
    write_program,
)
from tests.loopback import free_port
from tests.polling import eventually
from tests.servers.tls_authority import TlsAuthority


async def echo(call: Call) -> web.StreamResponse:
    return call.json([call.text("q"), len(await call.raw_body(1 << 22))])


async def count(call: Call) -> web.StreamResponse:
    """Respond with the input size after EOF, like `wc -c`."""
    connection, size = call.hijack(terminal=True), 0
    while data := await connection.read():
        size += len(data)
    await connection.write(b"%d" % size)
    return connection.close()


@pytest.fixture
def router() -> Router:
    routes = Router()
    routes.add("POST", "/echo", echo)
    routes.add("POST", "/count", count, stream=True)
    return routes


@pytest.fixture
async def api(tmp_path_factory: pytest.TempPathFactory, router: Router) -> AsyncIterator[Path]:
    path = tmp_path_factory.mktemp("run") / "shoal" / "docker.sock"
    path.parent.mkdir()
    async with EngineServer(router) as server:
        await server.serve_unix(path)
        yield path


@pytest.fixture
def sshd(api: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    with ssh_server(api.parents[1], tmp_path, monkeypatch) as address:
        yield address


async def use(url: str, config: Path) -> None:
    async with connect(find_endpoint(url, "", {"DOCKER_CONFIG": str(config)})) as client:
        body, query = bytes(2_000_000), {"q": "a&b ü"}
        answer = await client.call("POST", "/echo", tuple[str, int], body=body, query=query)
        assert answer == ("a&b ü", len(body))
        async with client.hijack("/count") as (reader, writer):
            writer.write(body)
            writer.write_eof()
            assert await reader.read() == b"2000000"
        with pytest.raises(NotFound, match="page not found"):
            await client.send("GET", "/nothing")
        with pytest.raises(NotFound, match="page not found"):
            await client.hijack("/nothing").__aenter__()


async def test_dots_in_a_name_do_not_select_another_route(api: Path) -> None:
    """https://github.com/moby/moby/pull/29131."""
    async with aclosing(Client("there", str(api))) as client:
        with pytest.raises(NotFound):
            await client.send("POST", "/networks/../echo")


async def test_invalid_domain_in_a_tcp_url_is_reported(tmp_path: Path) -> None:
    TlsAuthority(tmp_path).sign("cert")[1].rename(tmp_path / "key.pem")
    with pytest.raises(ClusterError, match=r"cannot connect to tcp://a\.\.invalid"):
        await use("tcp://a..invalid", tmp_path)


async def test_client_connects_over_unix_socket(api: Path, tmp_path: Path) -> None:
    await use(f"unix://{api}", tmp_path)
    with pytest.raises(ClusterError, match=r"no such file.*Is Shoal running"):
        await use(f"unix://{api}x", tmp_path)


async def test_client_connects_over_tls_only_with_valid_certificates(
    api: Path, tmp_path: Path
) -> None:
    port = free_port()
    url, ours = f"tcp://127.0.0.1:{port}", TlsAuthority(tmp_path)
    certificate, key = ours.sign("server")
    config = HostConfig(
        hosts=(url,), tlscacert=str(ours.file), tlscert=str(certificate), tlskey=str(key)
    )
    async with TcpAccess(config, api, {}, SystemClock(), run_once):
        await asyncio.to_thread(eventually, lambda: is_listening(port), bool)
        with pytest.raises(ClusterError, match=r"needs ca\.pem, cert\.pem and key\.pem"):
            await use(url, tmp_path)
        ours.sign("cert")[1].rename(tmp_path / "key.pem")
        await use(url, tmp_path)
        ours.sign("cert", days=-1)[1].rename(tmp_path / "key.pem")
        with pytest.raises(ClusterError, match="with the certificates in"):
            await use(url, tmp_path)
        TlsAuthority(tmp_path / "other").sign("cert")[1].rename(tmp_path / "other" / "key.pem")
        with pytest.raises(ClusterError, match="x509"):
            await use(url, tmp_path / "other")


@pytest.mark.root
@needs_sshd
async def test_ssh_reaches_shoal_socket_with_one_login(sshd: str, tmp_path: Path) -> None:
    await use(sshd, tmp_path)
    log = await asyncio.to_thread(
        eventually, (tmp_path / "log").read_text, lambda text: "Disconnected from user" in text
    )
    assert log.count("Accepted publickey") == 1


@pytest.mark.root
@needs_sshd
async def test_ssh_errors_explain_remote_host_problem(sshd: str, tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match="cannot connect to /run/it's a; b: no such file"):
        await use(f"{sshd}/run/it's a; b", tmp_path)
    write_program(tmp_path / "host" / "shoal", "echo Welcome")
    with pytest.raises(ClusterError, match="prints 'Welcome"):
        await use(sshd, tmp_path)
    (tmp_path / "host" / "shoal").unlink()
    with pytest.raises(ClusterError, match=r"has no shoal on its PATH.*scripts/install"):
        await use(sshd, tmp_path)


@pytest.mark.parametrize(
    ("path", "answer", "sentence"),
    [
        ("/version", {"Platform": {"Name": "Docker Engine"}}, "is Docker Engine, not Shoal"),
        ("/version", {"Platform": {"Name": "Shoal 0.0.1"}}, "Shoal 0.0.1.*to 0.8 first"),
        (
            "/shoal/versions",
            {"Release": "9.0", "Versions": ["v8"]},
            "upgrade Shoal on this machine to 9.0",
        ),
        ("/shoal/versions", {"Release": "9.0", "Versions": ["v1"]}, "this machine to 9.0"),
        ("/shoal/versions", {"Release": "0.7.0", "Versions": ["v1"]}, "to 0.8 first, or stop"),
    ],
)
async def test_version_mismatch_error_includes_install_hint(
    api: Path, router: Router, path: str, answer: object, sentence: str
) -> None:
    async def respond(call: Call) -> web.StreamResponse:
        return call.json(answer)

    router.add("GET", path, respond)
    async with aclosing(Client("there", str(api))) as client:
        with pytest.raises(FailedPrecondition, match=sentence):
            await check_version(client)


@pytest.mark.root
@needs_sshd
def test_doctor_runs_on_the_named_host(sshd: str, tmp_path: Path) -> None:
    write_program(tmp_path / "host" / "shoal", 'echo "checked with $*"; exit 1')
    words = ("doctor", "-H", sshd, "--quiet", "--state", "/my state")
    done = subprocess.run([sys.executable, "-m", "shoal.cli", *words], capture_output=True)
    assert (done.returncode, done.stdout) == (
        1,
        b"checked with doctor --quiet --state=/my state\n",
    ), done.stderr
