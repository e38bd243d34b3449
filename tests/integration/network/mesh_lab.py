"""The lab's hosts in a WireGuard mesh. Hosts b and c meet only through host a."""

import contextlib
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec

from agent.mesh.stored_state import MeshFiles
from agent.network.desired_state import GatewayNetwork, Peer
from agent.network.encryption.wireguard import public_key
from agent.network.host_network import HostNetwork
from shoal.common.host.config import HostConfig
from shoal.common.host.mesh_file import mesh_device, save_membership
from shoal.model.api.mesh import HostMesh, MeshMembership, MeshPath
from shoal.model.mesh import MeshPeer, MeshTopology
from tests.integration.network.lab import ADDRESSES, LOCAL, SUBNETS, ask, in_host, namespace
from tests.polling import until

SUBNET = "10.63.0.0/22"
INNER = {"a": "10.63.0.1", "b": "10.63.0.2", "c": "10.63.1.3"}
PORTS = {"a": 51822, "b": 51822, "c": 4500}
_PROGRAM = Path(__file__).parent / "programs" / "mesh_host.py"


class MeshHost:
    """A host's mesh files, the process that keeps its device, and its container network."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name = name
        (directory / name).mkdir()
        instance = f"m{os.getpid() % 10000}{name}"
        self.config = HostConfig(state=str(directory / name), instance=instance)
        self.device = mesh_device(self.config)
        self.files = MeshFiles(self.config)
        self.public_key = public_key(self.files.load_or_create_key())
        self.network = HostNetwork(
            prefix=instance, local_subnet=LOCAL, namespace=namespace(name)
        )
        self._process: subprocess.Popen[bytes] | None = None

    def peer(self) -> MeshPeer:
        is_relay = self.name == "a"
        return MeshPeer(
            address=INNER[self.name],
            public_key=self.public_key,
            name=self.name,
            is_manager=is_relay,
            port=PORTS[self.name],
            given_endpoints=(f"{ADDRESSES['a']}:{PORTS['a']}",) if is_relay else (),
            direct_peers=(INNER["b"], INNER["c"]) if is_relay else (INNER["a"],),
        )

    def save(self, topology: MeshTopology) -> None:
        save_membership(
            self.config, MeshMembership(address=INNER[self.name], topology=topology)
        )

    def start(self) -> None:
        inside = ("nsenter", f"--net={namespace(self.name)}", sys.executable, _PROGRAM)
        self._process = subprocess.Popen(
            (*inside, self.config.state, self.config.instance), stdin=subprocess.PIPE
        )

    def stop(self) -> None:
        if self._process is not None:
            self._process.communicate(timeout=60)
            assert self._process.returncode == 0
            self._process = None

    async def paths(self) -> dict[str, MeshPath]:
        """Return the paths with their MTUs, by the peer's name."""
        assert self._process is not None
        assert self._process.stdin is not None
        file = Path(self.config.state) / "status.json"
        file.unlink(missing_ok=True)
        self._process.stdin.write(f"{file}\n".encode())
        self._process.stdin.flush()
        await until(file.exists, seconds=90)
        names = {address: name for name, address in INNER.items()}
        status = msgspec.json.decode(file.read_bytes(), type=HostMesh)
        return {names[path.peer]: path for path in status.paths}

    def run(self, command: str) -> str:
        """Run a command on the host; return "" if it fails."""
        try:
            return in_host(self.name, *command.split())
        except subprocess.CalledProcessError:
            return ""

    def has_address(self) -> bool:
        return INNER[self.name] in self.run(f"ip address show {self.device}")

    def tear_down(self) -> None:
        """Remove everything, as `shoal uninstall` does."""
        in_host(self.name, sys.executable, "-m", "agent.teardown", self.config.instance)

    async def connect_containers(self) -> None:
        peers = tuple(
            Peer(node=other, underlay=INNER[other], subnet=SUBNETS[other])
            for other in INNER
            if other != self.name
        )
        await self.network.set_gateway_network(
            GatewayNetwork(subnet=SUBNETS[self.name], underlay=INNER[self.name], peers=peers)
        )


MeshHosts = dict[str, MeshHost]


def topology_of(*hosts: MeshHost, is_join_port_open: bool = False) -> MeshTopology:
    peers = tuple(host.peer() for host in hosts)
    return MeshTopology(subnet=SUBNET, peers=peers, is_join_port_open=is_join_port_open)


@contextlib.asynccontextmanager
async def running_mesh(directory: Path) -> AsyncIterator[MeshHosts]:
    hosts = {name: MeshHost(name, directory) for name in INNER}
    async with contextlib.AsyncExitStack() as stack:
        for host in hosts.values():
            stack.callback(host.tear_down)
            stack.callback(host.stop)
            host.save(topology_of(*hosts.values()))
            host.start()
            await host.network.start()
            stack.push_async_callback(host.network.stop)
        yield hosts


async def answers(path: Path | str, address: str, port: int, within: float = 0.5) -> bool:
    try:
        await ask(path, address, port, within)
    except OSError, TimeoutError:
        return False
    return True


async def await_answer(path: Path | str, address: str, port: int) -> None:
    await until(lambda: answers(path, address, port, 2), seconds=90, pause=0.1)
