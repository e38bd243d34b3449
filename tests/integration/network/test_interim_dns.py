"""Containers' DNS queries are answered while a real supervisor's agent is away."""

import contextlib
import json
import os
import signal
import stat
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import dnslib
import pytest

from shoal.common.dns.zone_file import ZONE_FILE
from shoal.common.host.kept_sockets import INTERIM_DNS_SOCKET
from shoal.common.host.supervisor_messages import STOP_CONTAINERS_FILE
from tests.integration.network.lab import inside
from tests.integration.network.lan import address, lan, path
from tests.integration.network.test_agent_restart_dns import has_server
from tests.integration.network.test_container_dns import (
    HOST_SERVER,
    found,
    name_server,
    resolve,
    resolve_by_tcp,
)
from tests.integration.supervisor.running import RunningHost, gone, host
from tests.polling import until

pytestmark = [pytest.mark.root, pytest.mark.slow]

AGENT = "tests.integration.network.programs.dns_agent"
PRELUDE = """
import os, pathlib, sys
import shoal.common.log
from shoal.common.dns.upstream import HostServers
from shoal.supervisor import hang_watch, interim_dns, interim_dns_server
HostServers.__init__.__defaults__ = (pathlib.Path({resolv_conf!r}),)
hang_watch.CHECK_SECONDS, hang_watch.HUNG_SECONDS = 0.5, 600
interim_dns._RESTART_SECONDS = 0.1
def forbid_imports(event, _):  # an upgrade may have replaced the files
    if event == "import" and pathlib.Path("/proc/self/comm").read_text() == "shoal-dns\\n":
        os._exit(1)
sys.addaudithook(forbid_imports)
"""


@pytest.fixture(scope="module", autouse=True)
def _network() -> Iterator[None]:
    with lan():
        yield


class Machine:
    """Starts supervisors on the same directories."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        self.run = directory / "run"
        self.supervisor: RunningHost
        self._directory, self._stack = directory, stack

    def start(self, prelude: str = "") -> None:
        (self.run / "left").unlink(missing_ok=True)
        (resolv_conf := self._directory / "resolv.conf").write_text(f"nameserver {HOST_SERVER}")
        prelude = PRELUDE.format(resolv_conf=str(resolv_conf)) + prelude
        self.supervisor = self._stack.enter_context(
            host(self._directory, AGENT, prelude=prelude)
        )

    async def inherited_sockets(self) -> int:
        """Let the agent start, and return how many sockets it got."""
        (self.run / "hold").unlink(missing_ok=True)
        await until((self.run / "left").exists, details=self.supervisor.log.read_text)
        return int((self.run / "left").read_text())

    def hold_next_agent(self) -> None:
        (self.run / "left").unlink()
        (self.run / "hold").touch()

    def kill_agent(self) -> None:
        self.hold_next_agent()
        os.kill(self.supervisor.wait_pid("agent"), signal.SIGKILL)

    def servers(self) -> list[int]:
        """Return the pids of the interim servers that run."""
        started = (e["pid"] for e in self.supervisor.events("interim DNS server started"))
        return [pid for pid in started if not gone(pid, 0)]

    async def server_ends(self) -> None:
        await until(lambda: not self.servers(), details=self.supervisor.log.read_text)


@pytest.fixture
async def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Machine]:
    containers = {
        "client": (str(path("client")), {}),
        "two": (str(path("two")), {"external": False, "servers": [address("three")]}),
    }
    monkeypatch.setenv("SHOAL_TEST_CONTAINERS", json.dumps(containers))
    stack = contextlib.ExitStack()
    made = Machine(tmp_path, stack)
    try:
        made.start()
        assert await made.inherited_sockets() == 0
        yield made
    finally:
        (made.run / STOP_CONTAINERS_FILE).touch()
        stack.close()
        (made.run / INTERIM_DNS_SOCKET).unlink(missing_ok=True)
        await until(lambda: not has_server(str(path("client"))))


def sockets_of(pid: int) -> list[str]:
    links = map(os.readlink, Path(f"/proc/{pid}/fd").iterdir())
    return [link for link in links if link.startswith("socket:")]


async def assert_all_names_resolve() -> None:
    async with (
        name_server(HOST_SERVER, lambda make: make()) as of_host,
        name_server(address("three"), lambda make: inside(path("three"), make)) as of_two,
    ):
        assert found(await resolve("web", within=30)) == ["10.97.0.2"]
        assert found(await resolve_by_tcp("web")) == ["10.97.0.2"]
        assert found(await resolve("db", container="two")) == ["10.97.0.3"]
        # Each other's names are unknown, and go to the container's own upstream server.
        assert found(await resolve("db")) == ["192.0.2.7"]
        assert found(await resolve("web", container="two")) == ["192.0.2.7"]
        assert (of_host.asked, of_two.asked) == (["db"], ["web"])
        assert found(await resolve_by_tcp("long.example")) == ["192.0.2.7"]
        assert (await resolve("absent.example")).header.rcode == dnslib.RCODE.NXDOMAIN


async def test_queries_are_answered_until_a_killed_agent_is_back(machine: Machine) -> None:
    assert not machine.servers()
    for _ in range(2):
        machine.kill_agent()
        await until(machine.servers)
        await assert_all_names_resolve()
        assert await machine.inherited_sockets() == 4
        await machine.server_ends()
        assert found(await resolve("web")) == ["10.97.0.2"]


async def test_queries_are_answered_across_restarts_of_the_supervisor(machine: Machine) -> None:
    machine.hold_next_agent()
    machine.supervisor.end()
    servers = await until(machine.servers)
    for name in (INTERIM_DNS_SOCKET, ZONE_FILE):
        assert stat.S_IMODE((machine.run / name).stat().st_mode) == 0o600
    for stop in (RunningHost.end, RunningHost.kill):
        await assert_all_names_resolve()
        machine.start()
        machine.supervisor.wait_pid("agent")
        await assert_all_names_resolve()
        stop(machine.supervisor)
    machine.start()
    machine.supervisor.wait_pid("agent")
    assert machine.servers() == servers
    assert await machine.inherited_sockets() == 4
    await machine.server_ends()
    assert found(await resolve("web")) == ["10.97.0.2"]


async def test_sockets_survive_when_the_supervisor_executes_new_programs(
    machine: Machine, tmp_path: Path
) -> None:
    machine.supervisor.end()
    (module := tmp_path / "upgraded.py").touch()
    machine.start(f"sys.path.append({str(tmp_path)!r}); import upgraded\n")
    await machine.inherited_sockets()
    module.write_text("version = 2\n")
    machine.kill_agent()
    await until(lambda: len(machine.supervisor.events("supervisor stopped")) == 2)
    await assert_all_names_resolve()
    assert await machine.inherited_sockets() == 4
    await machine.server_ends()
    sockets = sockets_of(machine.supervisor.process.pid)
    assert len(sockets) == len(set(sockets))  # a leaked copy would hold a container's port


async def test_queries_are_answered_while_the_agent_is_frozen(machine: Machine) -> None:
    agent = machine.supervisor.wait_pid("agent")
    os.kill(agent, signal.SIGSTOP)
    try:
        await assert_all_names_resolve()
    finally:
        os.kill(agent, signal.SIGCONT)
    await machine.server_ends()
    assert machine.supervisor.wait_pid("agent") == agent


async def test_killed_server_is_replaced(machine: Machine) -> None:
    machine.kill_agent()
    (first,) = await until(machine.servers)
    os.kill(first, signal.SIGKILL)
    assert gone(first)
    await assert_all_names_resolve()


async def test_queries_wait_for_the_agent_if_the_zone_file_is_damaged(machine: Machine) -> None:
    (machine.run / ZONE_FILE).write_bytes(b"damaged")
    machine.supervisor.end()
    with pytest.raises(TimeoutError):
        await resolve("web", within=0.3)
    machine.start()
    assert await machine.inherited_sockets() == 4
    assert found(await resolve("web")) == ["10.97.0.2"]


async def test_shutdown_of_the_machine_leaves_no_server(machine: Machine) -> None:
    machine.kill_agent()
    await until(machine.servers)
    (machine.run / STOP_CONTAINERS_FILE).touch()
    machine.supervisor.end()
    await machine.server_ends()
    assert not has_server(str(path("client")))


async def test_server_ends_when_shoal_stays_stopped(machine: Machine) -> None:
    machine.supervisor.end()
    (machine.run / INTERIM_DNS_SOCKET).unlink()  # as `shoal uninstall` does
    await until(lambda: not has_server(str(path("client"))))
    machine.start("interim_dns_server.ALONE_SECONDS = 0.2\n")
    assert await machine.inherited_sockets() == 0
    machine.supervisor.end()
    await until(lambda: len(machine.supervisor.events("interim DNS server ended")) == 2)
    await machine.server_ends()
    assert not has_server(str(path("client")))
