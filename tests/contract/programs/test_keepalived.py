"""The keepalived on PATH, in a container with Shoal's configuration, options and mounts."""

import os
import secrets
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import pytest
from msgspec.structs import replace

from agent.floating_ip import election
from agent.floating_ip.adverts import sent_priority
from agent.floating_ip.lan import who_has
from agent.floating_ip.program import is_outdated, prepare_container, watches_priority
from agent.floating_ip.state import KeepalivedFiles
from agent.runtime.oci import cgroups
from agent.runtime.oci.runtime import OciRuntime, OciSettings
from agent.runtime.oci.spec.request import ResolvedMount
from agent.self_test.probe import plain_request
from shoal.common.clock import SystemClock
from shoal.common.host.programs.keepalived import find_keepalived
from shoal.common.linux.netns import in_namespace
from shoal.model.ingress.floating_ip import KEEPALIVED_OPTIONS, Candidate, FloatingPlan, Role
from tests.contract.busybox import make_bundle, make_request
from tests.polling import until

pytestmark = [pytest.mark.root, pytest.mark.timeout(60)]

ADDRESS, LINK = "192.0.2.250", "lan#1"
CANDIDATES = tuple(Candidate(f"192.0.2.{n}", f"192.0.2.{n}") for n in (1, 2, 3))


def ip(netns: str, *commands: str) -> str:
    words = ["ip", "-netns", netns, "-batch", "-"]
    return subprocess.check_output(words, input="\n".join(commands), text=True)


class Node:
    """A network namespace with one interface, and its keepalived."""

    def __init__(self, lan: Lan, index: int) -> None:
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
        self.add_own_address()

    def add_own_address(self) -> None:
        self.ip("address", "add", f"{self.own.lan_address}/24", "dev", LINK)

    def ip(self, *words: str) -> str:
        return subprocess.check_output(["ip", "-netns", self.netns, *words], text=True)

    def tell(self, role: Role, *, is_fit: bool = True) -> None:
        self.files.set_priority(election.priority(self.plan, role, is_fit=is_fit, seconds=0))

    def holds(self) -> bool:
        return ":shoal" in self.ip("-4", "address", "show", "to", ADDRESS)

    def call(self, function, *arguments):
        with open(f"/run/netns/{self.netns}") as netns, in_namespace(netns.fileno()):
            return function(*arguments)

    def advertises(self) -> int | None:
        return self.call(
            sent_priority, LINK, self.own.vrrp_address, election.router_id(ADDRESS)
        )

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
            sys.stdout.write(node.log() if node.pid else "")  # shown after a failure
        for container in list(runtime.containers()):
            await runtime.delete(container)


async def test_keepalived_starts_and_follows_its_priority(lan: Lan) -> None:
    first, second = lan.add(Role.STANDBY), lan.add(Role.STANDBY)
    waiting = lan.add(Role.WAITING, is_alone=True)
    await lan.start()
    await lan.held_by(first)
    first.tell(Role.HOLDER)
    await until(lambda: first.advertises() == election.HOLDER)
    first.tell(Role.HOLDER, is_fit=False)
    await lan.held_by(second)
    assert "MASTER" not in waiting.log()


@pytest.mark.slow
async def test_agent_knows_whether_a_container_of_0_4_follows_its_priority(lan: Lan) -> None:
    """That container has only a read-only mount, and the upgrade reloads its keepalived."""
    node = lan.add(Role.HOLDER)
    lan.add(Role.WAITING)  # adverts need a peer that answers ARP
    node.files.configure(node.text.replace(f"/{election.TRACKED}/", "/"))
    await node.start(is_writable=False)
    await lan.held_by(node)
    follows = node.advertises() == election.HOLDER
    assert is_outdated(node.pid, ()) is not follows
    node.files.configure(node.text)
    await node.reload()
    node.tell(Role.HOLDER, is_fit=False)
    await until(lambda: node.advertises() == (election.UNFIT_HOLDER if follows else 1))
    assert node.log().count("Entering MASTER") == 1


@pytest.mark.slow
async def test_priority_is_exact_after_waiting_and_after_reloads(lan: Lan) -> None:
    node, _ = lan.add(Role.STANDBY), lan.add(Role.WAITING)
    await lan.start()
    await lan.held_by(node)
    node.tell(Role.WAITING)
    await until(lambda: not node.holds())
    await node.reload()
    node.files.set_priority(254)
    await lan.held_by(node)
    for _ in range(2):
        await node.reload()
        assert node.advertises() == 254
    node.tell(Role.HOLDER, is_fit=False)
    await until(lambda: node.advertises() == election.UNFIT_HOLDER)


async def remove_the_address(node: Node) -> None:
    node.ip("address", "delete", f"{ADDRESS}/32", "dev", LINK)


async def restart_the_interface(node: Node) -> None:
    node.ip("address", "flush", "dev", LINK)
    node.ip("link", "set", LINK, "down")
    node.ip("link", "set", LINK, "up")
    node.add_own_address()


async def recreate_the_interface(node: Node) -> None:
    node.ip("link", "delete", LINK)
    node.plug_in()
    await node.reload()  # as the agent does when an interface has a new index


@pytest.mark.slow
@pytest.mark.parametrize(
    "event", [remove_the_address, restart_the_interface, recreate_the_interface]
)
async def test_address_returns_after_a_network_manager_has_acted(lan: Lan, event) -> None:
    node, _ = lan.add(Role.HOLDER), lan.add(Role.WAITING)
    await lan.start()
    await lan.held_by(node)
    await event(node)
    await lan.held_by(node)
    assert node.advertises() == election.HOLDER


@pytest.mark.slow
async def test_holder_with_two_interfaces_on_the_lan_is_not_its_own_rival(lan: Lan) -> None:
    node, other = lan.add(Role.HOLDER), lan.add(Role.WAITING)
    ip(lan.name, f"link add spare up master switch type veth peer eth1 netns {node.netns}")
    node.ip("link", "set", "eth1", "up")
    await lan.start()
    await lan.held_by(node)
    assert node.call(who_has, ADDRESS, LINK) == ""
    other.ip("address", "add", f"{ADDRESS}/32", "dev", LINK)
    assert f"ether {node.call(who_has, ADDRESS, LINK)} " in other.ip("link", "show", LINK)
