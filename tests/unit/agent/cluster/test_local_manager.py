"""`--force-new-cluster` works only on a manager, and can change only settings."""

from pathlib import Path
from typing import cast
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp import web
from msgspec.structs import replace

from agent.cluster.local_manager import (
    WORKER_CANNOT_FORCE,
    LocalManager,
    check_force_new_cluster,
)
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.config import HostConfig
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.supervisor_client import SupervisorClient
from shoal.common.pki.certificates import Role
from shoal.model.assignment import Assignments, Stamp
from shoal.model.cluster_backups import HostState
from shoal.model.defaults import spec_of_init
from shoal.model.errors import InvalidArgument, Unavailable
from shoal.model.spec.cluster import (
    CAConfig,
    ClusterSpec,
    DispatcherConfig,
    InitRequest,
    OrchestrationConfig,
)

CONFIG = HostConfig(address="10.0.0.1")
BY_THE_CLI = InitRequest(
    listen_addr="0.0.0.0:2377",
    advertise_addr="10.0.0.1:2377",
    force_new_cluster=True,
    subnet_size=24,
    availability="active",
    spec=ClusterSpec(
        name="",
        dispatcher=DispatcherConfig(heartbeat_period=0),
        ca_config=CAConfig(node_cert_expiry=0),
    ),
)


def test_docker_cli_defaults_are_accepted() -> None:
    check_force_new_cluster(BY_THE_CLI, Role.MANAGER, CONFIG, "")
    check_force_new_cluster(replace(BY_THE_CLI, advertise_addr=""), Role.MANAGER, CONFIG, "")


@pytest.mark.parametrize(
    ("field", "change"),
    [
        ("AdvertiseAddr", {"advertise_addr": "10.0.0.2"}),
        ("DataPathAddr", {"data_path_addr": "10.0.0.2"}),
        ("DataPathPort", {"data_path_port": 4790}),
        ("DefaultAddrPool", {"default_addr_pool": ("10.20.0.0/16",)}),
        ("Availability", {"availability": "drain"}),
    ],
)
def test_options_that_would_be_ignored_are_rejected(
    field: str, change: dict[str, object]
) -> None:
    with pytest.raises(InvalidArgument, match=f"{field}: .* cluster's addresses") as refusal:
        check_force_new_cluster(replace(BY_THE_CLI, **change), Role.MANAGER, CONFIG, "")
    assert refusal.value.field == field


def test_force_new_cluster_is_rejected_on_worker_or_removed_node() -> None:
    with pytest.raises(Unavailable, match=WORKER_CANNOT_FORCE):
        check_force_new_cluster(BY_THE_CLI, Role.WORKER, CONFIG, "")
    with pytest.raises(Unavailable, match="gone: leave with"):
        check_force_new_cluster(BY_THE_CLI, Role.MANAGER, CONFIG, "gone")


class Manager:
    """Serves the cluster settings, and rejects updates until it is the leader."""

    def __init__(self) -> None:
        history = OrchestrationConfig(task_history_retention_limit=7)
        self.spec = ClusterSpec(orchestration=history)
        self.leads = False

    async def stop_manager(self) -> None: ...

    async def start_manager(self) -> None: ...

    async def info(self, call: Call) -> web.StreamResponse:
        return call.json({})

    async def show(self, call: Call) -> web.StreamResponse:
        return call.json({"Version": {"Index": 5}, "Spec": self.spec})

    async def update(self, call: Call) -> web.StreamResponse:
        assert call.text("version") == "5"
        if not self.leads:
            self.leads = True
            raise Unavailable("no leader yet")
        self.spec = await call.body(ClusterSpec)
        return call.empty(200)


async def test_force_new_cluster_merges_given_settings_into_existing_ones(
    tmp_path: Path,
) -> None:
    manager, router = Manager(), Router()
    router.add("GET", "/internal/info", manager.info)
    router.add("GET", "/swarm", manager.show)
    router.add("POST", "/swarm/update", manager.update)
    config = HostConfig(state=str(tmp_path), run=str(tmp_path))
    asked = replace(BY_THE_CLI, auto_lock_managers=True)
    async with EngineServer(router) as server:
        await server.serve_unix(tmp_path / "manager.sock")
        await LocalManager(config, cast("SupervisorClient", manager)).force_new_cluster(
            spec_of_init(asked)
        )
    assert manager.spec.encryption_config.auto_lock_managers
    assert manager.spec.orchestration.task_history_retention_limit == 7


def test_unchanged_manager_list_is_not_saved_again(monkeypatch: pytest.MonkeyPatch) -> None:
    save = Mock(side_effect=[OSError("full"), None, None])
    monkeypatch.setattr("agent.cluster.local_manager.save_managers", save)
    manager = LocalManager(HostConfig(), None)
    for known in (["a", "b"], ["a", "b"], ["b", "a"], ["a"], ["a"]):
        manager.set_managers(known)
    assert [call.args[1] for call in save.call_args_list] == [["a", "b"], ["a", "b"], ["a"]]


@pytest.mark.parametrize(
    ("answer", "last_request"),
    [("admitted", "start_manager"), ("refused", "hold_etcd"), (None, "hold_etcd")],
)
async def test_rejected_restore_starts_only_an_admitted_manager(tmp_path, answer, last_request):
    async def reject(_):
        if answer:
            await (manager.start([]) if answer == "admitted" else manager.stop_removed())
        raise InvalidArgument("not a backup")

    router, supervisor = Router(), AsyncMock(SupervisorClient)
    router.add("POST", "/restore", reject)
    manager = LocalManager(HostConfig(state=str(tmp_path), run=str(tmp_path)), supervisor)
    stamp = Stamp(incarnation=1, epoch=1, revision=1)
    own = HostState(stamp=stamp, assignments=Assignments(), statuses={})
    manager.hold()
    async with EngineServer(router) as server:
        await server.serve_unix(tmp_path / "founding.sock")
        with pytest.raises(InvalidArgument, match="not a backup"):
            await manager.restore_in_place("/restore", b"", own, "")
    assert [call[0] for call in supervisor.method_calls[-2:]] == ["stop_manager", last_request]
    problems = [problem.id for problem in HostProblems(tmp_path).all()]
    assert problems == ([] if answer else ["admission/waiting"])
