"""API tests for nodes, tasks, cluster settings, secrets, configs and events."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec

from manager.ca.authority import ClusterAuthority
from manager.store.codec import encode
from manager.store.keys import usage_key
from manager.store.kv import Put
from shoal.common.clock import SystemClock
from shoal.model.changes import Create, Update
from shoal.model.ids import NodeID, TaskID
from shoal.model.nodes.restarts import NodeRestart
from shoal.model.objects import ContainerStatus, Service, Task, TaskStatus
from shoal.model.problems.store_usage import StoreUsage
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import NodeRole, NodeState, TaskState
from tests.builders import make_service
from tests.unit.manager.api.manager_api import (
    MANAGER2,
    ME,
    WORKER,
    Client,
    Manager,
    manager_api,
)


def service_of(name: str = "web") -> Service:
    return make_service(name.ljust(25, "s"), ServiceSpec(name=name))


def task_of(
    service: Service, slot: int, node: NodeID, state: TaskState = TaskState.RUNNING
) -> Task:
    return Task(
        id=TaskID(f"t{slot}" + service.id[:23]),
        service_id=service.id,
        spec_version=service.spec_version,
        service_spec=service.spec,
        slot=slot,
        node_id=node,
        status=TaskStatus(
            state=state,
            timestamp=SystemClock().now(),
            container=ContainerStatus(container_id=f"{slot}" * 64, pid=7),
        ),
    )


async def test_task_list_and_inspect_match_docker_format_and_filters(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        web = service_of()
        await manager.create(web)
        await manager.create(task_of(web, 1, ME), task_of(web, 2, WORKER, TaskState.FAILED))
        first, second = await client.get("/tasks")
        assert (first["Slot"], first["NodeID"], first["DesiredState"]) == (1, ME, "running")
        assert first["Status"]["State"] == "running"
        assert first["Status"]["ContainerStatus"] == {
            "ContainerID": "1" * 64,
            "PID": 7,
            "ExitCode": 0,
        }
        assert second["Status"]["State"] == "failed"
        for filters, slots in (
            ('{"node":["m1"]}', [1]),
            ('{"node":["w1"],"service":["web"]}', [2]),
            ('{"service":{"web":true}}', [1, 2]),
            ('{"desired-state":["shutdown"]}', []),
            ('{"desired-state":["Running"]}', [1, 2]),
            ('{"name":["web.2"]}', [2]),
            ('{"id":["t1"]}', [1]),
            ('{"_up-to-date":["true"]}', [1, 2]),
        ):
            found = await client.get(f"/tasks?filters={filters}")
            assert [task["Slot"] for task in found] == slots, filters
        assert (await client.ask("GET", '/tasks?filters={"node":["nope"]}'))[0] == 404
        assert (await client.ask("GET", '/tasks?filters={"desired-state":["x"]}'))[0] == 400
        assert (await client.get(f"/tasks/{first['ID'][:3]}"))["ID"] == first["ID"]
        assert (await client.get(f"/tasks/web.1.{first['ID']}"))["ID"] == first["ID"]
        status, answer = await client.ask("GET", "/tasks/t")
        assert (status, answer["message"]) == (400, "task t is ambiguous (2 matches found)")


async def test_up_to_date_filter_ignores_scaling_but_not_image_change(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "busybox"}}}
        _, answer = await client.ask("POST", "/services/create", spec)
        service = manager.memory.service(answer["ID"])
        assert service is not None
        await manager.create(task_of(service, 1, ME))
        query = '/tasks?filters={"_up-to-date":["true"]}'
        for change, count in (
            ({**spec, "Mode": {"Replicated": {"Replicas": 2}}}, 1),
            ({**spec, "TaskTemplate": {"ContainerSpec": {"Image": "busybox:2"}}}, 0),
        ):
            version = (await client.get("/services/web"))["Version"]["Index"]
            path = f"/services/web/update?version={version}"
            assert (await client.ask("POST", path, change))[0] == 200
            assert len(await client.get(query)) == count


async def test_node_list_and_inspect_match_docker_format(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        m1, m2, w1 = await client.get("/nodes")
        assert m1["ManagerStatus"] == {
            "Leader": True,
            "Reachability": "reachable",
            "Addr": "10.0.0.1:2377",
        }
        assert "Leader" not in m2["ManagerStatus"]
        assert "ManagerStatus" not in w1
        assert w1["Description"]["Hostname"] == "w1"
        assert w1["Description"]["TLSInfo"]["TrustRoot"].startswith("-----BEGIN")
        assert w1["Status"] == {"State": "ready", "Addr": "10.0.0.1"}
        assert (await client.get("/nodes/w1"))["ID"] == WORKER
        found = await client.get('/nodes?filters={"role":["manager"]}')
        assert [node["ID"] for node in found] == [ME, MANAGER2]


async def change_node(client: Client, name: str, **change: Any) -> tuple[int, Any]:
    node = await client.get(f"/nodes/{name}")
    path = f"/nodes/{node['ID']}/update?version={node['Version']['Index']}"
    return await client.ask("POST", path, {**node["Spec"], **change})


async def test_node_update_applies_spec_and_rejects_invalid_or_stale_ones(
    tmp_path: Path,
) -> None:
    async with manager_api(tmp_path) as (_, client):
        assert (await change_node(client, "w1", Availability="drain"))[0] == 200
        assert (await change_node(client, "w1", Labels={"disk": "ssd"}))[0] == 200
        shown = await client.get("/nodes/w1")
        assert shown["Spec"] == {
            "Labels": {"disk": "ssd"},
            "Role": "worker",
            "Availability": "drain",
        }
        assert (await change_node(client, "w1", Availability="gone"))[0] == 400
        assert (await change_node(client, "w1", Role="boss"))[0] == 400
        path = f"/nodes/m2/update?version={(await client.get('/nodes/m2'))['Version']['Index']}"
        status, answer = await client.ask("POST", path, {"Availability": "drain"})
        assert (status, 'invalid Role: ""' in answer["message"]) == (400, True)
        path = f"/nodes/{WORKER}/update?version=1"
        status, answer = await client.ask("POST", path, shown["Spec"])
        assert (status, "out of sequence" in answer["message"]) == (500, True)
        assert answer["Code"] == "OutOfSequence"


async def test_leader_write_does_not_invalidate_node_version(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        assert (await change_node(client, "w1", Labels={"a": "b"}))[0] == 200
        read = await client.get("/nodes/w1")
        node = manager.memory.node(WORKER)
        assert node is not None
        await manager.write(Update(msgspec.structs.replace(node, role=NodeRole.MANAGER)))
        path = f"/nodes/{WORKER}/update?version={read['Version']['Index']}"
        changed = {**read["Spec"], "Availability": "drain"}
        assert (await client.ask("POST", path, changed))[0] == 200
        assert (await client.ask("POST", path, read["Spec"]))[0] == 500
        after = manager.memory.node(WORKER)
        assert after is not None
        assert (after.role, after.spec.availability) == (NodeRole.MANAGER, "drain")


async def test_demotion_is_rejected_for_last_manager_or_quorum_loss(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        node = manager.memory.node(MANAGER2)
        assert node is not None
        await manager.write(Update(msgspec.structs.replace(node, state=NodeState.DOWN)))
        status, answer = await change_node(client, "m1", Role="worker")
        assert (status, "loss of quorum" in answer["message"]) == (400, True)
        assert (await change_node(client, "m2", Role="worker"))[0] == 200
        status, answer = await change_node(client, "m1", Role="worker")
        assert (status, "last manager" in answer["message"]) == (400, True)


async def test_manager_whose_restart_is_overdue_does_not_count_for_the_quorum(tmp_path):
    async with manager_api(tmp_path) as (manager, client):

        async def listed() -> tuple[str, str]:
            (found,) = (node for node in await client.get("/nodes") if node["ID"] == MANAGER2)
            return found["Status"]["State"], found["ManagerStatus"]["Reachability"]

        now = manager.clock.now()
        lost = msgspec.structs.replace(manager.memory.node(MANAGER2), lost_since=now)
        await manager.write(Update(lost))
        assert await listed() == ("ready", "reachable")
        await manager.write(
            Create(NodeRestart(id=NodeRestart.id_for(MANAGER2), overdue_loss=now))
        )
        assert await listed() == ("disconnected", "unreachable")
        status, answer = await change_node(client, "m1", Role="worker")
        assert (status, "loss of quorum" in answer["message"]) == (400, True)


async def test_node_removal_orphans_its_tasks(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        web = service_of()
        await manager.create(web)
        await manager.create(task_of(web, 1, WORKER), task_of(web, 2, WORKER, TaskState.FAILED))
        status, answer = await client.ask("DELETE", "/nodes/w1")
        assert (status, "is not down" in answer["message"]) == (400, True)
        status, answer = await client.ask("DELETE", "/nodes/m2?force=1")
        assert (status, "demoted" in answer["message"]) == (400, True)
        assert (await client.ask("DELETE", "/nodes/w1?force=1"))[0] == 200
        assert (await client.ask("GET", "/nodes/w1"))[0] == 404
        states = [task["Status"]["State"] for task in await client.get("/tasks")]
        assert states == ["orphaned", "failed"]


async def test_swarm_update_rotates_token_and_rejects_invalid_specs(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        before = await client.get("/swarm")
        assert before["JoinTokens"]["Worker"].startswith("SWMTKN-1-")
        spec = {**before["Spec"], "Orchestration": {"TaskHistoryRetentionLimit": 3}}
        version = before["Version"]["Index"]
        path = f"/swarm/update?version={version}&rotateWorkerToken=true"
        path += "&rotateManagerToken=false&rotateManagerUnlockKey=false"
        assert (await client.ask("POST", path, spec))[0] == 200
        after = await client.get("/swarm")
        assert after["Spec"]["Orchestration"] == {"TaskHistoryRetentionLimit": 3}
        assert after["JoinTokens"]["Worker"] != before["JoinTokens"]["Worker"]
        assert after["JoinTokens"]["Manager"] == before["JoinTokens"]["Manager"]
        assert (await client.ask("POST", path, spec))[0] == 500
        path = f"/swarm/update?version={after['Version']['Index']}"
        for bad, code in (
            ({**spec, "Name": "other"}, 400),
            ({**spec, "CAConfig": {"NodeCertExpiry": 1}}, 400),
            ({**spec, "CAConfig": {"SigningCACert": "x"}}, 400),
            ({**spec, "CAConfig": {"SigningCACert": "x", "SigningCAKey": "y"}}, 400),
            ({**spec, "CAConfig": {"ExternalCAs": [{"Protocol": "cfssl"}]}}, 501),
        ):
            assert (await client.ask("POST", path, bad))[0] == code
        assert await client.get("/swarm/unlockkey") == {"UnlockKey": ""}
        assert (await client.ask("POST", "/swarm/unlock", {"UnlockKey": "x"}))[0] == 409
        assert (await client.ask("POST", "/swarm/init", {}))[0] == 503


async def test_swarm_settings_apply_or_warn_that_they_have_no_effect(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):

        async def update(**changes: Any) -> tuple[int, Any]:
            now = await client.get("/swarm")
            path = f"/swarm/update?version={now['Version']['Index']}"
            return await client.ask("POST", path, {**now["Spec"], **changes})

        for name, value in (
            ("KeepOldSnapshots", 3),
            ("LogEntriesForSlowFollowers", 10),
            ("ElectionTick", 20),
            ("HeartbeatTick", 2),
        ):
            assert (await update(Raft={name: -1}))[0] == 400
            assert (await update(Raft={name: value}))[0] == 200
            said = str((await client.get("/internal/info"))["Warnings"])
            assert f"Raft.{name} {value} has no effect: " in said
        assert (await update(Raft={"SnapshotInterval": 5000, "ElectionTick": 10}))[0] == 200
        assert "Raft." not in str((await client.get("/internal/info"))["Warnings"])
        assert (await update(CAConfig={"NodeCertExpiry": 7_200_000_000_000}))[0] == 200
        assert (await update(CAConfig={"NodeCertExpiry": 0}))[0] == 200
        kept = (await client.get("/swarm"))["Spec"]["CAConfig"]["NodeCertExpiry"]
        assert kept == 7_200_000_000_000


async def test_ca_rotation_hides_key_and_rejects_second_rotation(tmp_path: Path) -> None:
    own = ClusterAuthority.create(SystemClock().now())
    async with manager_api(tmp_path) as (manager, client):
        before = await client.get("/swarm")

        async def update(**ca: object) -> tuple[int, Any]:
            now = await client.get("/swarm")
            body = {**now["Spec"], "CAConfig": ca}
            path = f"/swarm/update?version={now['Version']['Index']}"
            return await client.ask("POST", path, body)

        pair = {"SigningCACert": own.roots_pem.decode(), "SigningCAKey": own.key_pem.decode()}
        assert (await update(**pair))[0] == 200
        after = await client.get("/swarm")
        assert after["RootRotationInProgress"] is True
        assert after["TLSInfo"]["TrustRoot"] == before["TLSInfo"]["TrustRoot"]
        issuer = "CertIssuerPublicKey"
        assert after["TLSInfo"][issuer] != before["TLSInfo"][issuer]
        assert after["JoinTokens"] == before["JoinTokens"]
        assert "SigningCAKey" not in after["Spec"]["CAConfig"]
        cluster = manager.memory.cluster()
        assert cluster is not None
        assert own.key_pem.decode() not in str(cluster)
        for node in await client.get("/nodes"):
            assert node["Description"]["TLSInfo"][issuer] == before["TLSInfo"][issuer]
        status, answer = await update(ForceRotate=1)
        assert (status, "3 nodes do not have the" in answer["message"]) == (400, True)


async def test_autolock_creates_rotates_and_removes_unlock_key(
    tmp_path: Path,
) -> None:
    async with manager_api(tmp_path) as (manager, client):
        spec = (await client.get("/swarm"))["Spec"]

        async def key_after(*, locks: bool, rotate: bool = False) -> str:
            version = (await client.get("/swarm"))["Version"]["Index"]
            path = f"/swarm/update?version={version}"
            path += "&rotateManagerUnlockKey=true" if rotate else ""
            body = {**spec, "EncryptionConfig": {"AutoLockManagers": locks}}
            assert (await client.ask("POST", path, body))[0] == 200
            key: str = (await client.get("/swarm/unlockkey"))["UnlockKey"]
            return key

        first = await key_after(locks=True)
        assert first.startswith("SWMKEY-1-")
        assert await key_after(locks=True) == first
        second = await key_after(locks=True, rotate=True)
        assert second.startswith("SWMKEY-1-")
        assert second != first
        cluster = manager.memory.cluster()
        assert cluster is not None
        assert second.encode() not in cluster.sealed
        assert await key_after(locks=False, rotate=True) == ""


async def test_info_warns_about_fullest_store_member(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        for node, data in ((ME, 75), (MANAGER2, 85)):
            usage = StoreUsage(quota=100 << 20, file=90 << 20, data=data << 20)
            put = Put(usage_key(node).encode(), encode(usage))
            await manager.memory.wait_for((await manager.kv.txn((), (put,))).revision)
        warning = (await client.get("/internal/info"))["Warnings"][1]
        assert "store is 85% full (85.0 of 100.0 MiB) on m2" in warning
        assert "docker config rm" in warning


async def test_info_reports_swarm_state_and_leave_is_left_to_the_agent(tmp_path: Path) -> None:
    async with manager_api(tmp_path, timeout=0.2) as (manager, client):
        info = await client.get("/internal/info")
        assert info["Swarm"]["NodeID"] == ME
        assert (info["Swarm"]["Nodes"], info["Swarm"]["Managers"]) == (3, 2)
        assert info["Swarm"]["ControlAvailable"] is True
        assert "two-manager" in info["Warnings"][0]
        status, refusal = await client.ask("POST", "/swarm/leave?force=1")
        assert status == 400
        assert "run `docker swarm leave --force` on the host" in refusal["message"]
        manager.kv.reachable = False
        info = await client.get("/internal/info")
        assert "does not have a leader" in info["Swarm"]["Error"]


async def test_secret_or_config_with_invalid_base64_is_rejected(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        for kind in ("secrets", "configs"):
            spec = {"Name": "one", "Data": "not base64"}
            status, refusal = await client.ask("POST", f"/{kind}/create", spec)
            assert status == 400
            assert "illegal base64 data at input byte 3" in refusal["message"]


async def test_secret_and_config_create_inspect_update_and_remove(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        for kind in ("secrets", "configs"):
            spec = {"Name": "x", "Labels": {"a": "1"}, "Data": "aGVsbG8="}
            status, answer = await client.ask("POST", f"/{kind}/create", spec)
            assert status == 201
            assert (await client.ask("POST", f"/{kind}/create", spec))[0] == 409
            shown = await client.get(f"/{kind}/x")
            assert shown["ID"] == answer["ID"]
            assert shown["Spec"].get("Data") == (None if kind == "secrets" else "aGVsbG8=")
            path = f"/{kind}/x/update?version={shown['Version']['Index']}"
            assert (await client.ask("POST", path, {**spec, "Data": "Ym8="}))[0] == 400
            assert (await client.ask("POST", path, {**spec, "Labels": {}}))[0] == 200
            assert (await client.get(f"/{kind}"))[0]["Spec"]["Labels"] == {}
            assert (await client.ask("DELETE", f"/{kind}/x"))[0] == 204
            status, answer = await client.ask("DELETE", f"/{kind}/x")
            assert (status, answer["message"]) == (404, f"{kind[:-1]} x not found")
            bad = {"Name": "-", "Data": "aGVsbG8="}
            assert (await client.ask("POST", f"/{kind}/create", bad))[0] == 400
            assert (await client.ask("POST", f"/{kind}/create", {"Name": "x"}))[0] == 400


async def read_events(client: Client, query: str, count: int) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = []
    async with client.session.get(f"http://docker/events{query}") as answer:
        assert answer.status == 200
        while len(found) < count:
            found.append(msgspec.json.decode(await answer.content.readline()))
    return found


async def make_and_scale(client: Client, manager: Manager) -> None:
    spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "busybox"}}}
    _, answer = await client.ask("POST", "/services/create", spec)
    service = manager.memory.service(answer["ID"])
    assert service is not None
    await manager.create(task_of(service, 1, ME))
    version = (await client.get("/services/web"))["Version"]["Index"]
    spec["Mode"] = {"Replicated": {"Replicas": 3}}
    await client.ask("POST", f"/services/web/update?version={version}", spec)
    await change_node(client, "w1", Availability="drain")
    await client.ask("DELETE", "/services/web")


async def test_events_stream_live_and_replay_with_since(tmp_path: Path) -> None:
    expected = [
        ("service", "create", {"name": "web"}),
        ("service", "update", {"name": "web", "replicas.old": "1", "replicas.new": "3"}),
        (
            "node",
            "update",
            {"name": "w1", "availability.old": "active", "availability.new": "drain"},
        ),
        ("service", "remove", {"name": "web"}),
    ]
    async with asyncio.timeout(10), manager_api(tmp_path) as (manager, client):
        async with asyncio.TaskGroup() as group:
            live = group.create_task(read_events(client, "", 4))
            await make_and_scale(client, manager)
        again = await read_events(client, "?since=10m", 4)
        assert live.result() == again
        shown = [(e["Type"], e["Action"], e["Actor"]["Attributes"]) for e in again]
        assert shown == expected
        (only,) = await read_events(client, '?since=1&filters={"type":["node"]}', 1)
        assert (only["Type"], only["scope"]) == ("node", "swarm")
        async with client.session.get("http://docker/events?since=1&until=0s") as answer:
            assert len((await answer.read()).splitlines()) == 4
        assert (await client.ask("GET", "/events?since=yesterday"))[0] == 400
