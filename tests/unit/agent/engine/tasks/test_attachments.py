"""Network attachments and extra hosts of a task's container."""

import msgspec

from agent.engine.tasks.task_to_container import attachments_of, container_of
from agent.network.desired_state import Attachment
from shoal.model.assignment import AssignedTask, TaskNetwork
from shoal.model.ids import NetworkID, ServiceID, TaskID
from shoal.model.spec.service import PortConfig
from shoal.model.spec.task import ContainerSpec

RED = TaskNetwork(
    network_id=NetworkID("red"), addresses=("10.9.0.2/24",), mac="02:00:00:00:00:02"
)


def task(*networks: TaskNetwork, ports: tuple[PortConfig, ...] = ()) -> AssignedTask:
    return AssignedTask(
        id=TaskID("t"),
        service_id=ServiceID("s"),
        service_name="web",
        name="web.1.t",
        networks=networks,
        ports=ports,
    )


def test_task_without_networks_gets_gateway_network() -> None:
    assert attachments_of(task()) == (Attachment(network="mesh"),)


def test_gateway_network_is_last_and_optional() -> None:
    assert attachments_of(task(RED)) == (
        Attachment(network="red", addresses=("10.9.0.2/24",), mac="02:00:00:00:00:02"),
        Attachment(network="mesh", service=ServiceID("s")),
    )


def test_published_port_requires_gateway_network() -> None:
    made = attachments_of(task(RED, ports=(PortConfig(target_port=80),)))
    assert made[-1] == Attachment(network="mesh")


def test_each_name_of_hosts_line_becomes_an_extra_host() -> None:
    spec = ContainerSpec(hosts=("192.0.2.1 db  database", "::1 me"))
    host = container_of(msgspec.structs.replace(task(), container=spec)).host_config
    assert host.extra_hosts == ("db:192.0.2.1", "database:192.0.2.1", "me:::1")


def test_comment_in_hosts_line_is_ignored() -> None:
    spec = ContainerSpec(hosts=("192.0.2.1 db data/base # the old one",))
    host = container_of(msgspec.structs.replace(task(), container=spec)).host_config
    assert host.extra_hosts == ("db:192.0.2.1",)
