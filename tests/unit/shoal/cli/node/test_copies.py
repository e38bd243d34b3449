"""`shoal node add` and `repair` tell a node from a host with a copy of its disk."""

from contextlib import aclosing
from pathlib import Path

import pytest
from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.host_info import ClusterIdentity, SwarmState
from shoal.cli.cluster import enrollment
from shoal.cli.cluster.nodes import inspect_node
from shoal.cli.cluster.progress import open_progress
from shoal.cli.node import repair
from shoal.model.api.mesh import MeshHostOptions
from shoal.model.errors import ClusterError
from shoal.model.stored_causes import Why
from tests.unit.manager.api.manager_api import manager_api
from tests.unit.shoal.cli.node.test_guards import RunningHost, host_in, node_command


@pytest.mark.parametrize(
    ("hostname", "error", "outcome"),
    [
        ("w1", "", "node"),
        ("w2", Why.IS_COPY(detail="w1").text, "new"),
        ("w1", Why.MAY_BE_COPY(detail="w1").text, "refused"),
        ("w2", "", "refused"),
    ],
)
async def test_copy_joins_anew_and_an_undecided_host_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hostname: str, error: str, outcome: str
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(enrollment, "_ADMISSION_SECONDS", 0)
    async with (
        manager_api(tmp_path),
        aclosing(Client("manager", str(tmp_path / "manager.sock"))) as cluster,
        host_in({"NodeID": (await inspect_node(cluster, "w1")).id, "Error": error}) as client,
    ):
        with open_progress("Adding", "plain") as progress:
            adding = enrollment.Enrollment(node_command("add", "a"), progress)
            recruit = await adding.survey(RunningHost(), client, MeshHostOptions())
            recruit.facts = replace(recruit.facts, hostname=hostname)
            if outcome == "refused":
                with pytest.raises(ClusterError, match="may be a copy of node w1"):
                    await adding.release_copies(cluster, [recruit])
            else:
                await adding.release_copies(cluster, [recruit])
                assert recruit.is_node is (outcome == "node")
            if error:
                with pytest.raises(ClusterError, match="copy"):  # and saves no address
                    await adding.finish(cluster, "id", recruit)


async def test_repair_refuses_the_copy_of_a_running_node(tmp_path: Path) -> None:
    manager = SwarmState(control_available=True, cluster=ClusterIdentity(id="c"))
    async with (
        manager_api(tmp_path),
        aclosing(Client("manager", str(tmp_path / "manager.sock"))) as cluster,
    ):
        host = SwarmState(node_id=(await inspect_node(cluster, "w1")).id)
        await repair._check_is_no_copy(cluster, host, manager)
        with pytest.raises(ClusterError, match="shoal node add"):
            await repair._check_is_no_copy(
                cluster, replace(host, error=Why.IS_COPY().text), manager
            )
