"""The Engine API on TCP, through the Docker CLI with user-supplied certificates."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from agent.api.listeners.tcp_access import TcpAccess
from agent.loops import run_once
from shoal.common.clock import SystemClock
from shoal.common.host.config import HostConfig
from tests.e2e.cluster import Cluster
from tests.loopback import free_port
from tests.servers.tls_authority import TlsAuthority

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

Docker = Callable[..., Awaitable[tuple[int, str]]]


@pytest.fixture
def authority(tmp_path: Path) -> TlsAuthority:
    return TlsAuthority(tmp_path / "ours")


@pytest.fixture
async def docker(host: Cluster, authority: TlsAuthority) -> AsyncIterator[Docker]:
    """Run the CLI over TCP with a certificate; return exit code and output."""
    certificate, key = authority.sign("server")
    client = authority.sign("client")
    address = f"tcp://127.0.0.1:{free_port()}"
    config = HostConfig(
        hosts=(address,),
        tlscacert=str(authority.file),
        tlscert=str(certificate),
        tlskey=str(key),
    )

    async def run(
        *words: str, stdin: str = "", pair: tuple[Path, Path] | None = client
    ) -> tuple[int, str]:
        shown = (f"--tlscert={pair[0]}", f"--tlskey={pair[1]}") if pair else ()
        trusted = ("--tlsverify", f"--tlscacert={authority.file}") if pair else ()
        process = await asyncio.create_subprocess_exec(
            *("docker", "-H", address, *trusted, *shown, *words),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        output, _ = await process.communicate(stdin.encode())
        return process.returncode or 0, output.decode().strip()

    socket = Path(host.hosts["m1"]["docker_host"].removeprefix("unix://"))
    async with TcpAccess(config, socket, {}, SystemClock(), run_once):
        yield run


async def test_run_and_exec_streams_work_over_tcp(docker: Docker) -> None:
    assert await docker("run", "--rm", "busybox", "echo", "said") == (0, "said")
    told = await docker("run", "-i", "--rm", "busybox", "sh", "-c", "cat; exit 3", stdin="in")
    assert told == (3, "in")
    code, identity = await docker("run", "-d", "busybox", "sleep", "60")
    assert code == 0
    long = "x" * 1_000_000
    wanted = ("exec", "-i", identity, "sh", "-c", "wc -c; sleep 0.2; echo end")
    assert await docker(*wanted, stdin=long) == (0, "1000000\nend")
    assert await docker("rm", "-f", identity) == (0, identity)


async def test_foreign_expired_and_missing_certificates_are_rejected(
    docker: Docker, authority: TlsAuthority, tmp_path: Path
) -> None:
    code, told = await docker("ps", pair=TlsAuthority(tmp_path / "theirs").sign("client"))
    assert (code, "unknown certificate authority" in told) == (1, True), told
    code, told = await docker("ps", pair=authority.sign("old", days=-1))
    assert (code, "expired certificate" in told) == (1, True), told
    code, told = await docker("ps", pair=None)
    assert (code, "HTTP request to an HTTPS server" in told) == (1, True), told


async def test_a_renewed_certificate_needs_no_restart(
    docker: Docker, authority: TlsAuthority
) -> None:
    authority.sign("server", days=-1)
    code, told = await docker("ps", "-q")
    assert (code, "certificate has expired" in told) == (1, True), told
    _, key = authority.sign("server")
    assert await docker("ps", "-q") == (0, "")
    key.write_text("half a ke")
    assert await docker("ps", "-q") == (0, "")
