"""Container links: hosts entries, environment variables and API output."""

from pathlib import Path
from random import Random

import pytest

from agent.engine.container import Container
from agent.engine.container_index import Registry
from agent.engine.networks.links import Links, aliases, parse
from agent.engine.records import State
from agent.network.desired_state import BRIDGE, Endpoint, Interface
from shoal.model.container import ContainerConfig, HostConfig
from shoal.model.errors import ClusterError, Conflict, InvalidArgument, NotFound, Unavailable
from tests.containers import make_container, make_record


class Host:
    """Containers on `bridge`, each with its own IP address and an ID from its name."""

    def __init__(self, directory: Path) -> None:
        self.registry = Registry(Random(0))
        self.links = Links(self.registry)
        self._directory = directory

    def add(
        self, name: str, *links: str, mode: str = "bridge", identity: str = "", **config: object
    ) -> Container:
        host = HostConfig(links=links, network_mode=mode)
        record = make_record(
            identity or f"id-{name}",
            name=name,
            config=ContainerConfig(hostname=f"host-{name}", **config),  # type: ignore[arg-type]
            host_config=host,
            links=self.links.resolve(host),
        )
        container = make_container(self._directory, record)
        self.registry.add(container)
        return container

    def run(self, container: Container, address: str) -> None:
        interfaces = (Interface(network=BRIDGE, addresses=(f"{address}/16",)),)
        endpoint = Endpoint(container=container.id, interfaces=interfaces)
        container.change(endpoint=endpoint, state=State(status="running", pid=1))


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("db:store", ("db", "store")),
        ("db", ("db", "db")),
        ("db:/store", ("db", "store")),
        ("/db:/web/store", ("db", "store")),
    ],
)
def test_link_forms_are_parsed(text: str, meant: tuple[str, str]) -> None:
    assert parse(text) == meant


@pytest.mark.parametrize("text", ["", ":x", "a:b:c", "a:"])
def test_malformed_link_is_rejected(text: str) -> None:
    with pytest.raises(InvalidArgument, match="bad format for links"):
        parse(text)


def test_link_follows_recreated_container_and_new_address(host: Host) -> None:
    db = host.add("db")
    web = host.add("web", "db:store")
    assert host.links.api_links(web.record) == ("/db:/web/store",)
    assert host.links.link_names(db) == ("/web/store",)
    assert host.registry.find("/web/store") is db
    host.run(db, "172.17.0.5")
    assert host.links.hosts(web) == (("172.17.0.5", "store host-db db"),)
    assert host.links.linking_containers(db) == []
    host.run(web, "172.17.0.6")
    assert host.links.linking_containers(db) == [web]
    host.registry.drop(db)
    assert host.links.hosts(web) == ()
    host.run(host.add("db", identity="another"), "172.17.0.7")
    assert host.links.hosts(web) == (("172.17.0.7", "store host-db db"),)


def test_link_variables_list_ports_and_environment(host: Host) -> None:
    ports = {key: dict[str, str]() for key in ("53/udp", "81/tcp", "80/tcp", "443/tcp")}
    env = ("PATH=/bin", "MODE=a=b", "UNSET")
    host.run(host.add("db", exposed_ports=ports, env=env), "172.17.0.5")
    found = host.links.environment(host.add("web", "db:my-db"))
    assert found[0] == "MY_DB_PORT=tcp://172.17.0.5:80"
    assert {
        "MY_DB_PORT_53_UDP=udp://172.17.0.5:53",
        "MY_DB_PORT_80_TCP_ADDR=172.17.0.5",
        "MY_DB_PORT_80_TCP_PORT=80",
        "MY_DB_PORT_80_TCP_PROTO=tcp",
        "MY_DB_PORT_80_TCP_START=tcp://172.17.0.5:80",
        "MY_DB_PORT_80_TCP_PORT_START=80",
        "MY_DB_PORT_80_TCP_END=tcp://172.17.0.5:81",
        "MY_DB_PORT_80_TCP_PORT_END=81",
    } < set(found)
    assert [variable for variable in found if "_443_" in variable and "START" in variable] == []
    assert found[-2:] == ("MY_DB_NAME=/web/my-db", "MY_DB_ENV_MODE=a=b")


@pytest.mark.parametrize(
    ("link", "mode", "message"),
    [
        ("nobody:x", "bridge", "could not get container for nobody: No such container: nobody"),
        ("of-host:x", "bridge", "host type networking can't be used with links"),
        ("db:x", "host", "host type networking can't be used with links"),
        ("db:x", "container:db", "container type network can't be used with links"),
    ],
)
def test_link_to_missing_container_or_other_network_mode_fails(
    host: Host, link: str, mode: str, message: str
) -> None:
    host.add("of-host", mode="host")
    host.add("db")
    with pytest.raises(InvalidArgument, match=message):
        host.add("web", link, mode=mode)


def test_link_resolves_to_owner_of_shared_network(host: Host) -> None:
    host.run(host.add("db"), "172.17.0.5")
    host.add("beside", mode="container:db")
    assert host.links.api_links(host.add("web", "beside:x").record) == ("/db:/web/x",)


def test_start_requires_linked_container_running_on_bridge(host: Host) -> None:
    db, web = host.add("db"), host.add("web", "db:x")
    with pytest.raises(Unavailable, match="a non running container: /db AS /web/x"):
        host.links.check(web)
    host.run(db, "172.17.0.5")
    host.links.check(web)
    db.change(endpoint=None)
    with pytest.raises(Conflict, match="does not belong to the default network"):
        host.links.check(web)


def test_a_link_can_be_removed(host: Host) -> None:
    db = host.add("db")
    host.add("web", "db:x", "db:y")
    host.links.remove("/web/x")
    assert host.links.link_names(db) == ("/web/y",)
    refusals: tuple[tuple[str, type[ClusterError], str], ...] = (
        ("web", Conflict, "cannot remove the default link name"),
        ("web/x", NotFound, "no link named x"),
        ("none/x", NotFound, "Cannot get parent /none for link name none/x"),
    )
    for text, kind, message in refusals:
        with pytest.raises(kind, match=message):
            host.links.remove(text)


def test_links_on_user_defined_networks_are_aliases(host: Host) -> None:
    assert host.add("web", "later:x", mode="red").record.links == ()
    assert aliases({"red": ("Db:Store",), "blue": ("other:store",)}) == {
        "store": ("db.red", "other.blue"),
        "store.red": ("db.red",),
        "store.blue": ("other.blue",),
    }
