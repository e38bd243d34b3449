"""The keepalived on PATH, in a container with Shoal's configuration, options and mounts."""

import asyncio
import os
import secrets
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import pytest
from msgspec.structs import replace

from agent.floating_ip import election
from agent.floating_ip.program import prepare_container, watches_priority
from agent.floating_ip.state import KeepalivedFiles
from agent.runtime.oci import cgroups
from agent.runtime.oci.request import ResolvedMount
from agent.runtime.oci.runtime import OciRuntime, OciSettings
from agent.self_test.probe import plain_request
from shoal.common.clock import SystemClock
from shoal.common.host.keepalived import find_keepalived
from shoal.model.ingress.floating_ip import KEEPALIVED_OPTIONS, Candidate, FloatingPlan, Role
from tests.contract.busybox import make_bundle, make_request

pytestmark = [pytest.mark.root, pytest.mark.timeout(60)]

ADDRESS, LINK = "192.0.2.250", "eth0"
CANDIDATES = tuple(Candidate(f"192.0.2.{n}", f"192.0.2.{n}") for n in (1, 2, 3))


async def until(condition) -> None:
    async with asyncio.timeout(15):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.1)


def ip(netns: str, *commands: str) -> str:
    words = ["ip", "-netns", netns, "-batch", "-"]
    return subprocess.check_output(words, input="\n".join(commands), text=True)


class Node:
    """A network namespace with one interface, and its keepalived."""

    def __init__(self, lan: "Lan", index: int) -> None:
        self.lan, self.netns = lan, f"{lan.name}-{index}"
        self.plan = FloatingPlan(address=ADDRESS, candidates=CANDIDATES, own=index)
        self.own = CANDIDATES[index]
        self.files = KeepalivedFiles(lan.directory / f"files-{index}")
        self.text = election.configuration(self.plan, self.own, lan=LINK, vrrp=LINK)
        self.pid = 0

    def plug_in(self, *, is_alone: bool = False) -> None:
        port = f"port{self.plan.own}"
        ip(
            self.lan.name,
            f"link add {port} type veth peer name new netns {self.netns}",
            f"link set {port} up" + ("" if is_alone else " master switch"),
        )
        self.ip("link", "set", "new", "name", LINK, "up")
        self.ip("address", "add", f"{self.own.lan_address}/24", "dev", LINK)

    def ip(self, *words: str) -> str:
        return subprocess.check_output(["ip", "-netns", self.netns, *words], text=True)

    def tell(self, role: Role, *, is_fit: bool = True) -> None:
        self.files.set_priority(election.priority(self.plan, role, is_fit=is_fit, seconds=0))

    def holds(self) -> bool:
        return ":shoal" in self.ip("-4", "address", "show", "to", ADDRESS)

    async def start(self, *, is_writable: bool = True) -> None:
        program = find_keepalived()
        assert program, "install keepalived"
        spec = prepare_container(KEEPALIVED_OPTIONS, program, self.files.directory)
        rootfs = self.lan.directory / self.netns
        rootfs.mkdir()
        host = plain_request(spec, self.netns).host_config
        request = replace(
            make_request(rootfs, f"/{self.lan.name}", *spec.command, *spec.args, host=host),
            netns=f"/run/netns/{self.netns}",
            mounts=tuple(
                ResolvedMount(
                    source=mount.source, target=mount.target, read_only=mount.read_only
                )
                for mount in spec.mounts
                if mount.type == "bind" and (is_writable or mount.read_only)
            ),
        )
        self.bundle = make_bundle(request, self.lan.directory / "containers")
        self.pid = await self.lan.runtime.create(self.bundle)
        await self.lan.runtime.start(self.bundle.id)

    def log(self) -> str:
        return (self.bundle.directory / "log").read_text()

    async def reload(self) -> None:
        before = self.log().count("Reloading\n")
        os.kill(self.pid, signal.SIGHUP)
        await until(lambda: self.log().count("Reloading\n") > before)


class Lan:
    """A switch in a network namespace of its own."""

    def __init__(
        self, directory, name: str, runtime: OciRuntime, stack: AsyncExitStack
    ) -> None:
        self.directory, self.name, self.runtime, self.stack = directory, name, runtime, stack
        self.nodes: list[Node] = []
        self.add_namespace(name)
        ip(name, "link add switch up type bridge")

    def add_namespace(self, name: str) -> None:
        subprocess.run(["ip", "netns", "add", name], check=True)
        self.stack.callback(subprocess.run, ["ip", "netns", "delete", name], check=True)

    def add(self, role: Role, *, is_alone: bool = False) -> Node:
        node = Node(self, len(self.nodes))
        self.add_namespace(node.netns)
        node.plug_in(is_alone=is_alone)
        node.files.configure(node.text)
        node.tell(role)
        self.nodes.append(node)
        return node

    async def start(self) -> None:
        for node in self.nodes:
            await node.start()
        await until(lambda: all(watches_priority(node.pid) for node in self.nodes))

    async def held_by(self, holder: Node) -> None:
        await until(lambda: [node for node in self.nodes if node.holds()] == [holder])


@pytest.fixture
async def lan(tmp_path) -> AsyncIterator[Lan]:
    name = f"shoaltest-{secrets.token_hex(3)}"
    settings = OciSettings(root=tmp_path / "run", cgroup_parent=f"/{name}")
    async with AsyncExitStack() as stack:
        stack.push_async_callback(until, lambda: cgroups.remove(cgroups.detect(), f"/{name}"))
        stack.callback(cgroups.kill_all, cgroups.detect(), f"/{name}")
        runtime = await stack.enter_async_context(OciRuntime(settings, SystemClock()))
        made = Lan(tmp_path, name, runtime, stack)
        yield made
        for node in made.nodes:
            print(node.log() if node.pid else "")
        for container in list(runtime.containers()):
            await runtime.delete(container)


async def test_keepalived_starts_and_follows_its_priority(lan: Lan) -> None:
    first, second = lan.add(Role.STANDBY), lan.add(Role.STANDBY)
    waiting = lan.add(Role.WAITING, is_alone=True)
    await lan.start()
    await lan.held_by(first)
    first.tell(Role.HOLDER, is_fit=False)
    await lan.held_by(second)
    assert "MASTER" not in waiting.log()
