"""A running container's hosts and resolv.conf are updated unless edited."""

from pathlib import Path

import pytest

from agent.engine.container import Container
from agent.engine.networks import hosts_and_resolv_conf
from agent.network.desired_state import BRIDGE, Endpoint, Interface
from shoal.model.container import ContainerConfig, HostConfig
from tests.containers import make_container, make_record

ON_BRIDGE = Interface(network=BRIDGE, addresses=("172.17.0.2/16",), gateways=("172.17.0.1",))
ON_RED = Interface(network="red", name="eth1", addresses=("10.66.0.2/24",))


@pytest.fixture
def container(tmp_path: Path) -> Container:
    record = make_record(
        "c1",
        config=ContainerConfig(hostname="web"),
        host_config=HostConfig(dns=("192.0.2.9",)),
        endpoint=Endpoint(container="c1", interfaces=(ON_BRIDGE,)),
    )
    made = make_container(tmp_path, record)
    hosts_and_resolv_conf.write(made, record.endpoint)
    return made


async def attach(container: Container, *interfaces: Interface) -> None:
    container.change(endpoint=Endpoint(container="c1", interfaces=interfaces))
    await hosts_and_resolv_conf.update(container)


def read(container: Container, name: str) -> str:
    return (container.bundle / name).read_text()


async def test_embedded_dns_is_used_while_on_user_defined_network(
    container: Container,
) -> None:
    before = read(container, "resolv.conf")
    assert before.startswith("nameserver 192.0.2.9\n")
    inode = (container.bundle / "resolv.conf").stat().st_ino
    await attach(container, ON_BRIDGE, ON_RED)
    assert read(container, "resolv.conf").startswith("nameserver 127.0.0.11\n")
    assert (container.bundle / "resolv.conf").stat().st_ino == inode  # the file is bind-mounted
    assert "172.17.0.2\tweb\n10.66.0.2\tweb\n" in read(container, "hosts")
    await attach(container, ON_BRIDGE)
    assert read(container, "resolv.conf") == before
    assert "10.66.0.2" not in read(container, "hosts")


async def test_edited_file_is_not_overwritten(container: Container) -> None:
    (container.bundle / "resolv.conf").write_text("nameserver 198.51.100.1\n")
    await attach(container, ON_BRIDGE, ON_RED)
    assert read(container, "resolv.conf") == "nameserver 198.51.100.1\n"
    assert "10.66.0.2" in read(container, "hosts")


async def test_files_written_by_older_agent_are_not_overwritten(container: Container) -> None:
    for digest_file in container.bundle.glob("*.digest"):
        digest_file.unlink()
    before = read(container, "resolv.conf")
    await attach(container, ON_BRIDGE, ON_RED)
    assert read(container, "resolv.conf") == before


def test_container_sharing_a_network_uses_owner_files(container: Container) -> None:
    container.change(files_of="c2")
    assert hosts_and_resolv_conf.directory(container) == container.bundle.with_name("c2")


async def test_linked_containers_are_added_to_hosts_file(container: Container) -> None:
    await hosts_and_resolv_conf.update(container, [("172.17.0.9", "store db")])
    assert "172.17.0.9\tstore db\n" in read(container, "hosts")
    host = HostConfig(network_mode="host")
    container.change(endpoint=None, host_config=host)
    await hosts_and_resolv_conf.update(container)
    assert read(container, "hosts") == Path("/etc/hosts").read_text()  # noqa: ASYNC240
