"""Acquiring and releasing network endpoints, from managers and the host's network."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from agent.engine.container import Container
from agent.engine.container_index import Registry
from agent.engine.events import EventBus
from agent.engine.interfaces import ClusterEndpoint
from agent.engine.networks import hosts_and_resolv_conf
from agent.engine.networks.endpoints import NetworkEndpoints
from agent.engine.networks.links import Links
from agent.engine.networks.local_networks import HostNetworks
from agent.engine.records import JoinedNetwork, NetworkKind, State
from agent.network.desired_state import (
    BRIDGE,
    GWBRIDGE,
    Attachment,
    Endpoint,
    Interface,
    PortBinding,
)
from agent.network.dns.network_views import NetworkView
from agent.network.host_routes import HostRoutes
from agent.network.local_networks import LocalNetwork
from shoal.common.clock import SystemClock
from shoal.model.assignment import AssignedNetwork, AssignedTask, Assignments
from shoal.model.container import ContainerConfig, EndpointSettings, HostConfig
from shoal.model.container import PortBinding as Asked
from shoal.model.errors import InvalidArgument, NotFound, PermissionDenied, Unavailable
from shoal.model.ids import NetworkID, ServiceID, TaskID
from shoal.model.spec.network import NetworkSpec
from shoal.model.states import TaskState
from tests.containers import make_container, make_record

TASK = AssignedTask(
    id=TaskID("t"), service_id=ServiceID("s"), service_name="web", name="web.1.t"
)

PLAIN = EndpointSettings()


class Host:
    """An in-memory host network: one endpoint per container, one interface per network."""

    def __init__(self) -> None:
        self.endpoints: dict[str, Endpoint] = {}
        self.network_names: Mapping[str, str] = {}

    def is_ingress_backend(self, endpoint: Endpoint) -> bool:
        return False

    async def attach(
        self,
        container: str,
        attachments: Sequence[Attachment],
        ports: Sequence[PortBinding] = (),
        name_servers: Sequence[str] = (),
        *,
        has_net_admin: bool = False,
    ) -> Endpoint:
        interfaces = tuple(self._interface(attachment) for attachment in attachments)
        made = Endpoint(container=container, interfaces=interfaces, ports=tuple(ports))
        self.endpoints[container] = made
        return made

    async def connect(self, container: str, netns: str, attachment: Attachment) -> Endpoint:
        now = self.endpoints[container]
        interfaces = (*now.interfaces, self._interface(attachment))
        self.endpoints[container] = replace(now, interfaces=interfaces)
        return self.endpoints[container]

    async def publish(self, container: str, ports: Sequence[PortBinding]) -> Endpoint:
        now = self.endpoints[container]
        self.endpoints[container] = replace(now, ports=tuple(ports))
        return self.endpoints[container]

    async def disconnect(self, container: str, netns: str, network: str) -> Endpoint:
        now = self.endpoints[container]
        left = tuple(interface for interface in now.interfaces if interface.network != network)
        self.endpoints[container] = replace(now, interfaces=left)
        return self.endpoints[container]

    def _interface(self, attachment: Attachment) -> Interface:
        addresses = attachment.addresses or ("192.0.2.2/24",)
        return Interface(network=attachment.network, addresses=addresses)

    async def set_local_networks(self, networks: Sequence[LocalNetwork]) -> None: ...

    async def probe(self, network: LocalNetwork) -> None: ...

    async def host_routes(self) -> HostRoutes:
        return HostRoutes()

    async def release_netns(self, container: str) -> None: ...

    async def detach(self, container: str) -> None:
        self.endpoints.pop(container, None)

    async def adopt(self, endpoints: Sequence[Endpoint]) -> None: ...

    async def resume_dns(self, container: str, netns: str) -> None: ...


class Managers:
    """Fake managers with the attachable network `wide` and its endpoints."""

    def __init__(self) -> None:
        self.given: dict[str, tuple[str, tuple[str, ...]]] = {}
        self.away = False

    async def attach(
        self,
        network: str,
        container: str,
        name: str,
        aliases: Sequence[str],
        addresses: Sequence[str],
    ) -> ClusterEndpoint:
        self._check()
        if network not in ("wide", "w1"):
            raise NotFound(f"network {network} not found")
        task = f"task-{container}"
        self.given[task] = (name, tuple(aliases))
        return ClusterEndpoint(
            task=task, network="w1", name="wide", addresses=("10.0.1.5/24",), mac="02:00"
        )

    async def detach(self, task: str) -> None:
        self._check()
        self.given.pop(task, None)

    def held(self) -> Mapping[str, str]:
        return dict.fromkeys(self.given, "")

    def _check(self) -> None:
        if self.away:
            raise Unavailable("no manager answers")


class Names:
    def __init__(self) -> None:
        self.views: Mapping[str, NetworkView] = {}

    async def set_local_views(self, views: Mapping[str, NetworkView]) -> None:
        self.views = views


class Cell:
    """One host with one container."""

    def __init__(self, directory: Path) -> None:
        self.host, self.managers, self.names = Host(), Managers(), Names()
        self.containers: list[Container] = []
        self.events = EventBus(SystemClock())
        self.networks = HostNetworks(
            directory / "networks", "i", self.host, self.containers, self.events, SystemClock()
        )
        self.endpoints = NetworkEndpoints(
            self.networks, self.host, Links(Registry(Random(0))), self.managers, self.names
        )
        self._directory = directory

    async def made(
        self, *networks: str, kind: NetworkKind = "joined", owner: str = ""
    ) -> Container:
        """Create a stopped container configured for these networks."""
        joined = [await self.endpoints.resolve(name, PLAIN, "c1", "web") for name in networks]
        record = make_record(
            "c1",
            config=ContainerConfig(hostname="web"),
            network=kind,
            joined=tuple(joined),
            owner=owner,
        )
        container = make_container(self._directory, record)
        self.containers.append(container)
        return container

    async def start(self, container: Container) -> Endpoint:
        attachments = await self.endpoints.attachments(container)
        endpoint = await self.host.attach(container.id, attachments)
        hosts_and_resolv_conf.write(container, endpoint)
        container.change(endpoint=endpoint, state=State(status="running", pid=1))
        await self.endpoints.networks_ready(container)
        return endpoint

    async def end(self, container: Container) -> None:
        was = container.record.endpoint
        await self.host.detach(container.id)
        container.change(endpoint=None, state=State(status="exited"))
        await self.endpoints.release(container, endpoint=was)


@pytest.fixture
def cell(tmp_path: Path) -> Cell:
    return Cell(tmp_path)


def networks(endpoint: Endpoint | None) -> list[str]:
    return (
        [interface.network for interface in endpoint.interfaces] if endpoint is not None else []
    )


async def test_cluster_endpoint_is_held_from_create_until_exit(
    cell: Cell,
) -> None:
    container = await cell.made("wide")
    assert cell.managers.given == {"task-c1": ("web", ("c1",))}
    endpoint = await cell.start(container)
    assert networks(endpoint) == ["w1", GWBRIDGE]  # no other default route
    assert endpoint.interfaces[0].addresses == ("10.0.1.5/24",)
    assert cell.endpoints.tasks() == {"task-c1"}
    await cell.end(container)
    assert cell.managers.given == {}
    assert cell.endpoints.tasks() == set()
    await cell.start(container)  # requested again
    assert cell.endpoints.tasks() == {"task-c1"} == cell.managers.given.keys()


async def test_without_managers_start_fails_and_release_is_deferred(
    cell: Cell,
) -> None:
    container = await cell.made("wide")
    await cell.start(container)
    cell.managers.away = True
    await cell.end(container)
    assert cell.endpoints.tasks() == set()
    assert cell.managers.given.keys() == {"task-c1"}
    with pytest.raises(Unavailable):
        await cell.start(container)


async def test_network_created_after_container_is_resolved_at_start(
    cell: Cell,
) -> None:
    container = await cell.made()
    unknown = JoinedNetwork(network="", name="later")
    container.change(joined=(unknown,))
    with pytest.raises(NotFound, match="failed to set up container networking: network later"):
        await cell.start(container)
    made = await cell.networks.create(NetworkSpec(name="later"))
    assert networks(await cell.start(container)) == [made.id]
    assert container.record.joined == (replace(unknown, network=made.id),)


async def test_hostname_is_an_alias_on_cluster_network(
    cell: Cell,
) -> None:
    container = await cell.made("wide")
    container.change(config=ContainerConfig(hostname="db1"))
    await cell.start(container)
    assert cell.managers.given == {"task-c1": ("web", ("db1", "c1"))}


async def test_gateway_network_is_attached_only_without_default_route(cell: Cell) -> None:
    container = await cell.made("wide")
    await cell.start(container)
    await cell.endpoints.connect(container, BRIDGE, PLAIN)
    assert networks(container.record.endpoint) == ["w1", BRIDGE]
    await cell.endpoints.disconnect(container, BRIDGE)
    assert networks(container.record.endpoint) == ["w1", GWBRIDGE]
    await cell.endpoints.disconnect(container, "wide")
    assert networks(container.record.endpoint) == []
    assert cell.managers.given == {}


async def test_connect_and_disconnect_update_dns_of_running_container(cell: Cell) -> None:
    red = await cell.networks.create(NetworkSpec(name="red"))
    container = await cell.made(kind="bridge")
    await cell.start(container)
    asked = EndpointSettings(aliases=("shop",))
    await cell.endpoints.connect(container, "red", asked)
    assert sorted(cell.names.views[red.id].zone.names) == ["c1", "shop", "web"]
    resolver = container.bundle / "resolv.conf"
    assert resolver.read_text().startswith("nameserver 127.0.0.11\n")
    with pytest.raises(PermissionDenied, match="already exists in network red"):
        await cell.endpoints.connect(container, red.id, PLAIN)
    await cell.endpoints.disconnect(container, red.id[:8])
    assert not cell.names.views[red.id].zone.names
    assert "127.0.0.11" not in resolver.read_text()
    events = [(event.action, event.attributes["name"]) for event in cell.events.past()]
    assert events == [
        ("create", "red"),
        ("connect", BRIDGE),
        ("connect", "red"),
        ("disconnect", "red"),
    ]


async def test_connect_on_stopped_container_changes_only_its_record(
    cell: Cell,
) -> None:
    await cell.networks.create(NetworkSpec(name="red"))
    container = await cell.made(kind="bridge")
    await cell.endpoints.connect(container, "red", PLAIN)
    await cell.endpoints.connect(container, "wide", PLAIN)
    assert [joined.name for joined in container.record.networks] == [BRIDGE, "red", "wide"]
    assert cell.host.endpoints == {}
    await cell.endpoints.disconnect(container, "wide")
    assert cell.managers.given == {}
    await cell.endpoints.disconnect(container, "red")
    with pytest.raises(PermissionDenied, match="is not connected to network red"):
        await cell.endpoints.disconnect(container, "red")


async def test_second_connect_before_start_replaces_settings(
    cell: Cell,
) -> None:
    await cell.networks.create(NetworkSpec(name="red"))
    container = await cell.made(kind="bridge")
    asked = EndpointSettings(aliases=("shop",))
    for network in ("red", "wide"):
        await cell.endpoints.connect(container, network, PLAIN)
        await cell.endpoints.connect(container, network, asked)
    shown = [(joined.name, joined.settings.aliases) for joined in container.record.networks]
    assert shown == [(BRIDGE, ()), ("red", ("shop",)), ("wide", ("shop",))]
    await cell.start(container)
    with pytest.raises(PermissionDenied, match="is already attached to network wide"):
        await cell.endpoints.connect(container, "wide", PLAIN)


async def test_leaving_cluster_disconnects_cluster_networks(cell: Cell) -> None:
    container = await cell.made(kind="bridge")
    await cell.endpoints.connect(container, "wide", PLAIN)
    await cell.endpoints.leave_cluster()
    assert cell.managers.given == {}
    assert [(joined.name, joined.network) for joined in container.record.networks][1] == (
        "wide",
        "",
    )
    await cell.start(container)
    assert networks(container.record.endpoint) == [BRIDGE, "w1"]
    await cell.endpoints.leave_cluster()
    assert cell.managers.given == {}
    assert networks(container.record.endpoint) == [BRIDGE]


@pytest.mark.parametrize("kind", ["none", "host", "container"])
async def test_connect_is_rejected_for_none_host_and_container_modes(
    cell: Cell, kind: NetworkKind
) -> None:
    await cell.networks.create(NetworkSpec(name="red"))
    container = await cell.made(kind=kind)
    container.change_state(status="running")
    for change in (
        cell.endpoints.connect(container, "red", PLAIN),
        cell.endpoints.disconnect(container, "red"),
    ):
        with pytest.raises(InvalidArgument):
            await change


async def test_task_container_may_join_networks_but_not_leave_its_own(cell: Cell) -> None:
    red = await cell.networks.create(NetworkSpec(name="red"))
    container = await cell.made(kind="mesh", owner="t")
    own = (Attachment(network="n1"), Attachment(network=GWBRIDGE))
    container.change(attachments=own)
    back = AssignedNetwork(id=NetworkID("n1"), name="back", vni=4096)
    cell.networks.assignments = lambda: Assignments(
        tasks={TASK.id: TASK}, networks={back.id: back}
    )
    container.change(endpoint=await cell.host.attach("c1", own))
    container.change_state(status="running", pid=1)
    hosts_and_resolv_conf.write(container, container.record.endpoint)
    for network in ("red", "wide"):
        await cell.endpoints.connect(container, network, PLAIN)
    assert networks(container.record.endpoint) == ["n1", GWBRIDGE, red.id, "w1"]
    assert "web" in cell.names.views[red.id].zone.names
    # `docker restart` attaches the same networks again
    again = await cell.endpoints.attachments(container)
    assert [attachment.network for attachment in again] == [red.id, "w1"]
    with pytest.raises(PermissionDenied, match="already attached to network back"):
        await cell.endpoints.connect(container, "back", PLAIN)
    for text in ("back", "n1", "n"):
        with pytest.raises(PermissionDenied, match=f"--network-rm {text}"):
            await cell.endpoints.disconnect(container, text)
    await cell.endpoints.disconnect(container, "red")
    assert networks(container.record.endpoint) == ["n1", GWBRIDGE, "w1"]
    await cell.end(container)
    assert cell.managers.given == {}


async def test_rename_updates_dns_names(cell: Cell) -> None:
    red = await cell.networks.create(NetworkSpec(name="red"))
    container = await cell.made("red", "wide")
    await cell.start(container)
    container.change(name="shop")
    await cell.endpoints.update_name(container)
    assert cell.managers.given == {"task-c1": ("shop", ("c1",))}
    assert sorted(cell.names.views[red.id].zone.names) == ["c1", "shop", "web"]  # its hostname
    cell.managers.away = True
    container.change(name="till")
    await cell.endpoints.update_name(container)
    assert "till" in cell.names.views[red.id].zone.names


@pytest.mark.parametrize("left", [{}, {"t": TaskState.SHUTDOWN}, {"t": TaskState.REMOVE}])
async def test_disconnect_succeeds_for_stopping_task(
    cell: Cell, left: dict[str, TaskState]
) -> None:
    """Tools that remove a network disconnect its containers first."""
    container = await cell.made(kind="mesh", owner="t")
    container.change_state(status="running")
    tasks = {TaskID(key): replace(TASK, desired_state=state) for key, state in left.items()}
    cell.networks.assignments = lambda: Assignments(tasks=tasks)
    await cell.endpoints.disconnect(container, "wide")
    with pytest.raises(PermissionDenied):
        await cell.endpoints.connect(container, "wide", PLAIN)


async def test_failed_connect_releases_cluster_endpoint(cell: Cell) -> None:
    container = await cell.made(kind="bridge")
    await cell.start(container)
    cell.host.endpoints.clear()
    with pytest.raises(KeyError):
        await cell.endpoints.connect(container, "wide", PLAIN)
    assert cell.managers.given == {}
    assert [joined.name for joined in container.record.networks] == [BRIDGE]


async def test_attachment_honors_network_and_endpoint_options(cell: Cell) -> None:
    options = {
        "com.docker.network.container_iface_prefix": "lan",
        "com.docker.network.bridge.host_binding_ipv4": "127.0.0.1",
    }
    await cell.networks.create(NetworkSpec(name="red", options=options))
    container = await cell.made("bridge")
    name = {"com.docker.network.endpoint.ifname": "up0"}
    asked = EndpointSettings(gw_priority=5, driver_opts=name)
    assert cell.endpoints.default_port_address(container.record) == "0.0.0.0"
    await cell.endpoints.connect(container, "red", asked)
    assert cell.endpoints.default_port_address(container.record) == "127.0.0.1"
    _, place = await cell.endpoints.attachments(container)
    assert (place.interface, place.prefix, place.priority) == ("up0", "lan", 5)


async def test_connect_publishes_ports_of_internal_only_container(cell: Cell) -> None:
    await cell.networks.create(NetworkSpec(name="inner", internal=True))
    container = await cell.made("inner")
    container.change(host_config=HostConfig(port_bindings={"80/tcp": (Asked(host_port="80"),)}))
    await cell.start(container)
    await cell.endpoints.connect(container, "bridge", PLAIN)
    endpoint = container.record.endpoint
    assert endpoint is not None
    assert [port.host_port for port in endpoint.ports] == [80]


async def test_invalid_connect_and_disconnect_use_dockers_messages(cell: Cell) -> None:
    container = await cell.made(kind="host")
    aliased = EndpointSettings(aliases=("a",))
    for network in ("bridge", "host", "none"):
        with pytest.raises(InvalidArgument, match="network-scoped alias is supported only"):
            await cell.endpoints.connect(container, network, aliased)
    with pytest.raises(InvalidArgument, match="cannot disconnect container from host network"):
        await cell.endpoints.disconnect(container, "host")
