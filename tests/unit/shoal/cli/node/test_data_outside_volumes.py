"""`shoal node drain` and `shoal node rm` warn of data outside volumes on the node."""

import re
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from urllib.parse import parse_qs

import msgspec
import pytest

from manager.store.codec import encode
from shoal.cli import consent
from shoal.cli.client import host_info
from shoal.cli.client.api import Client
from shoal.cli.node import availability, removal
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.hosts import HostForecast
from shoal.model.api.routes.shoal_routes import HOST_USAGE, NODE_FORECAST
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import NodeID
from shoal.model.states import TaskState
from shoal.model.volumes.container_data import ContainerData, FoundData
from tests.builders import at, make_task
from tests.simulation.app_model.connections import serving_agent
from tests.unit.manager.api.control_loop import report
from tests.unit.manager.api.manager_api import MANAGER2, ME, WORKER, manager_api
from tests.unit.manager.apps.history.test_manual_edits import APP, post, request
from tests.unit.shoal.cli.node.test_guards import node_command

WARNING = "warning: service shop_web: its container has the SQLite database /app/w1.db outside"


class Agents:
    """The container on each node has a database with the first letters of the node's ID."""

    def __init__(self) -> None:
        self.searched: list[NodeID] = []

    async def answer(self, node: NodeID, target: str, _headers: object) -> tuple[int, bytes]:
        path, _, query = target.partition("?")
        if path != HOST_USAGE.path():
            return 200, b'{"Volumes": []}' if path == "/volumes" else b"[]"
        self.searched.append(node)
        found = (FoundData(kind="SQLite", path=f"/app/{node[:2]}.db", directory="/app"),)
        data = (
            ContainerData(service=service, started_at=at(0), found=found)
            for service in parse_qs(query)["service"]
        )
        return 200, encode(HostUsage(container_data=tuple(data)))


@pytest.fixture
def agents() -> Agents:
    return Agents()


@pytest.fixture
async def client(
    tmp_path: Path, agents: Agents, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Client]:
    """A client of a cluster in which `shop_web` runs on w1 and on m2."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    async with (
        manager_api(tmp_path) as (manager, api),
        aclosing(Client("manager", str(tmp_path / "manager.sock"))) as made,
    ):
        await post(api, f"{APP}/deploy", request())
        service = manager.memory.service_named("shop_web")
        for letter, node in (("a", WORKER), ("b", MANAGER2)):
            await manager.create(task := make_task(letter * 25, service, node=node))
            await report(manager, task, TaskState.RUNNING)
        manager.outside.ask_agent = agents.answer
        manager.agents.connect = serving_agent(agents.answer)
        yield made


async def test_drain_in_a_script_needs_consent_for_data_on_that_node(
    client: Client, agents: Agents, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(FailedPrecondition, match="--accept outside-volumes"):
        await availability._drain(client, node_command("drain", "w1"))
    assert "Draining" not in capsys.readouterr().out
    accepting = node_command("drain", "w1", "--accept", "outside-volumes")
    assert await availability._drain(client, accepting) == 0
    output = capsys.readouterr()
    assert output.err.startswith(WARNING)
    assert "Draining w1." in output.out
    assert set(agents.searched) == {WORKER}


async def test_drain_on_a_terminal_asks_before_it_replaces_a_container_with_data(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def decline(warnings: list[str], **_: object) -> None:
        raise FailedPrecondition("\n".join(warnings))

    monkeypatch.setattr(consent, "has_terminal", lambda: True)
    monkeypatch.setattr(consent, "confirm", decline)
    with pytest.raises(FailedPrecondition, match=WARNING):
        await availability._drain(client, node_command("drain", "w1"))


async def test_rm_in_a_script_needs_yes_for_data(
    client: Client,
    agents: Agents,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def info(_client: Client) -> host_info.HostInfo:  # an agent serves this route
        swarm = {"NodeID": ME, "LocalNodeState": "active", "ControlAvailable": True}
        return msgspec.convert({"Name": "m1", "Swarm": swarm}, host_info.HostInfo)

    monkeypatch.setattr(host_info, "host_info", info)
    with pytest.raises(FailedPrecondition, match="nothing was changed"):
        await removal._remove(client, node_command("rm", "w1", "--force"))
    assert await removal._remove(client, node_command("rm", "w1", "--force", "--yes")) == 0
    output = capsys.readouterr()
    logs, data = output.err.splitlines()[:2]
    assert logs.endswith("will no longer show what was logged on w1")
    assert data.startswith(WARNING)
    assert "Removed w1." in output.out
    assert set(agents.searched) == {WORKER}


async def test_forecast_searches_no_container_unless_the_client_asks(
    client: Client, agents: Agents
) -> None:
    path = NODE_FORECAST.path(id="w1")
    forecast = await client.get(path, HostForecast, query={"event": "drain"})
    assert (forecast.risks, agents.searched) == ((), [])


async def test_rm_of_several_nodes_gets_the_risks_of_each(client: Client) -> None:
    risks = await removal.removal_risks(client, await removal.find_nodes(client, ["w1", "m2"]))
    assert [set(re.findall(r"/app/\w+\.db", risk.message)) for risk in risks] == [
        {"/app/w1.db"},
        {"/app/m2.db"},
    ]
