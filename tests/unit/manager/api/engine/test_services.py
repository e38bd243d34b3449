import asyncio
import base64
from pathlib import Path
from typing import Any

import msgspec

from manager.cluster_objects.credentials import registry_auth_of
from shoal.model.changes import Update
from shoal.model.ids import ServiceID
from shoal.model.objects import UpdateStatus
from shoal.model.states import UpdateState
from tests.unit.manager.api.manager_api import Client, Manager, manager_api


def body(name: str = "web", **more: Any) -> dict[str, Any]:
    template = {"ContainerSpec": {"Image": "busybox"}}
    return {"Name": name, "TaskTemplate": template, **more}


def published(port: int, mode: str = "ingress") -> dict[str, Any]:
    return {"Ports": [{"TargetPort": 80, "PublishedPort": port, "PublishMode": mode}]}


async def created(client: Client, spec: dict[str, Any]) -> str:
    status, answer = await client.ask("POST", "/v1.50/services/create", spec)
    assert status == 201, answer
    identity: str = answer["ID"]
    return identity


async def test_created_service_is_readable_immediately_with_defaults(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        identity = await created(client, body(EndpointSpec=published(8080)))
        shown = await client.get("/v1.50/services/web")
        assert shown["ID"] == identity
        assert shown["Spec"]["Mode"] == {"Replicated": {"Replicas": 1}}
        assert shown["Endpoint"]["Ports"][0]["PublishedPort"] == 8080
        assert shown["Endpoint"]["Ports"][0]["Protocol"] == "tcp"
        assert "UpdateConfig" not in shown["Spec"]
        full = await client.get("/services/web?insertDefaults=true")
        assert full["Spec"]["UpdateConfig"]["Parallelism"] == 1
        assert full["Spec"]["TaskTemplate"]["RestartPolicy"]["Condition"] == "any"
        assert full["Spec"]["TaskTemplate"]["Placement"] == {}
        assert full["Spec"]["TaskTemplate"]["ContainerSpec"]["DNSConfig"] == {}


async def test_omitted_endpoint_spec_stays_omitted(tmp_path: Path) -> None:
    """Clients that compare their spec with the stored one must find no difference."""
    async with manager_api(tmp_path) as (_, client):
        await created(client, body())
        shown = await client.get("/services/web")
        assert "EndpointSpec" not in shown["Spec"]
        assert shown["Endpoint"] == {"Spec": {}}


async def test_partial_blocks_are_filled_with_defaults(tmp_path: Path) -> None:
    """As in Docker, a block that is given gets defaults for its missing enumerations."""
    template = {"ContainerSpec": {"Image": "a"}, "RestartPolicy": {"Delay": 5}}
    async with manager_api(tmp_path) as (_, client):
        await created(client, body(UpdateConfig={"Parallelism": 2}, TaskTemplate=template))
        spec = (await client.get("/services/web"))["Spec"]
        update = spec["UpdateConfig"]
        assert (update["FailureAction"], update["Order"]) == ("pause", "stop-first")
        policy = spec["TaskTemplate"]["RestartPolicy"]
        assert policy == {"Condition": "any", "Delay": 5, "MaxAttempts": 0}
        full = (await client.get("/services/web?insertDefaults=1"))["Spec"]
        assert full["UpdateConfig"]["Monitor"] == 5_000_000_000


async def test_enum_values_are_case_insensitive_as_in_swarm(tmp_path: Path) -> None:
    mount = {"Source": "/a", "Target": "/a", "BindOptions": {"Propagation": "RSLAVE"}}
    template = {
        "ContainerSpec": {"Image": "a", "Mounts": [mount, {"Type": "Volume", "Target": "/b"}]},
        "Resources": {"Limits": {"Pids": -1}},
    }
    ports = {"Ports": [{"TargetPort": 53, "Protocol": "UDP", "PublishMode": "Host"}]}
    async with manager_api(tmp_path) as (_, client):
        await created(client, body(TaskTemplate=template, EndpointSpec=ports))
        spec = (await client.get("/services/web"))["Spec"]
    mounts = spec["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert [entry["Type"] for entry in mounts] == ["bind", "volume"]
    assert spec["EndpointSpec"]["Ports"][0]["Protocol"] == "udp"


async def test_body_accepts_any_key_case_nulls_and_unknown_keys(tmp_path: Path) -> None:
    spec = {
        "name": "web",
        "tasktemplate": {"containerspec": {"image": "busybox"}, "resources": None},
        "mode": {"replicated": {"replicas": 4}},
        "whatever": 1,
    }
    async with manager_api(tmp_path) as (_, client):
        await created(client, spec)
        shown = await client.get("/services/web")
        assert shown["Spec"]["Mode"] == {"Replicated": {"Replicas": 4}}


async def test_unnamed_service_gets_generated_name(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        await created(client, body(""))
        (only,) = await client.get("/services")
        assert "_" in only["Spec"]["Name"]


async def test_duplicate_name_or_published_port_is_rejected(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        identity = await created(client, body(EndpointSpec=published(8080)))
        status, answer = await client.ask("POST", "/services/create", body())
        assert status == 409
        assert answer["message"] == (
            "rpc error: code = AlreadyExists desc = name conflicts with an existing object:"
            " service web already exists"
        )
        for mode in ("ingress", "host"):
            second = body("second", EndpointSpec=published(8080, mode))
            status, answer = await client.ask("POST", "/services/create", second)
            assert status == 400
            assert answer["message"] == (
                "rpc error: code = InvalidArgument desc = port '8080' is already in use by"
                f" service 'web' ({identity}) as an ingress port"
            )


async def test_only_one_of_concurrent_identical_creates_succeeds(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        manager.etcd.faults.request = (0.0, 0.01)
        async with asyncio.TaskGroup() as group:
            asked = [
                group.create_task(
                    client.ask("POST", "/services/create", body(EndpointSpec=published(80)))
                )
                for _ in range(5)
            ]
        statuses = sorted(request.result()[0] for request in asked)
        assert statuses == [201, 409, 409, 409, 409]


async def updated(
    client: Client, spec: dict[str, Any], version: int, query: str = ""
) -> tuple[int, Any]:
    path = f"/services/{spec['Name']}/update?version={version}{query}"
    return await client.ask("POST", path, spec)


async def test_update_stores_previous_spec_and_rejects_stale_version(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        identity = await created(client, body())
        first = await client.get("/services/web")
        version = first["Version"]["Index"]
        changed = body(Mode={"Replicated": {"Replicas": 3}})
        assert await updated(client, changed, version) == (200, {"Warnings": None})
        second = await client.get("/services/web")
        assert second["PreviousSpec"] == first["Spec"]
        assert second["Version"]["Index"] > version
        service = manager.memory.service(ServiceID(identity))
        assert service is not None
        assert service.spec_version == 2
        status, answer = await updated(client, changed, version)
        assert status == 500
        assert answer["message"] == "rpc error: code = Unknown desc = update out of sequence"
        status, answer = await updated(client, changed, version + 10_000)
        assert status == 500


async def test_leader_write_does_not_invalidate_service_version(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        identity = await created(client, body())
        version = (await client.get("/services/web"))["Version"]["Index"]
        await set_status(manager, identity)
        changed = body(Mode={"Replicated": {"Replicas": 3}})
        status, answer = await updated(client, changed, version)
        assert status == 200, answer
        shown = await client.get("/services/web")
        assert "UpdateStatus" not in shown


async def set_status(manager: Manager, identity: str) -> None:
    service = manager.memory.service(ServiceID(identity))
    assert service is not None
    status = UpdateStatus(state=UpdateState.PAUSED, started_at=manager.clock.now())
    await manager.write(Update(msgspec.structs.replace(service, update_status=status)))


async def test_rollback_swaps_spec_and_previous_spec(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        await created(client, body())
        first = await client.get("/services/web")
        version = first["Version"]["Index"]
        status, answer = await updated(client, body(), version, "&rollback=previous")
        assert status == 400
        assert "does not have a previous spec" in answer["message"]
        await updated(client, body(Mode={"Replicated": {"Replicas": 3}}), version)
        second = await client.get("/services/web")
        version = second["Version"]["Index"]
        assert (await updated(client, second["Spec"], version, "&rollback=none"))[0] == 200
        version = (await client.get("/services/web"))["Version"]["Index"]
        query = "&rollback=previous&registryAuthFrom=previous-spec"
        assert (await updated(client, second["Spec"], version, query))[0] == 200
        third = await client.get("/services/web")
        assert third["Spec"] == first["Spec"]
        assert third["PreviousSpec"] == second["Spec"]
        assert third["UpdateStatus"]["State"] == "rollback_started"


async def test_update_cannot_change_name_or_mode(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        identity = await created(client, body())
        version = (await client.get("/services/web"))["Version"]["Index"]
        for spec, field in ((body("new"), "Name"), (body(Mode={"Global": {}}), "Mode")):
            path = f"/services/{identity}/update?version={version}"
            status, answer = await client.ask("POST", path, spec)
            assert status == 501
            assert field in answer["message"]


async def test_list_applies_filters_and_reports_task_counts(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        await created(client, body("web", Labels={"a": "1"}))
        await created(client, body("worker", Mode={"Global": {}}))
        assert len(await client.get("/services")) == 2
        for filters, expected in (
            ('{"name":{"we":true}}', ["web"]),
            ('{"label":["a=1"]}', ["web"]),
            ('{"label":["a=2"]}', []),
            ('{"mode":{"global":true}}', ["worker"]),
            ('{"name":{"w":true}}', ["web", "worker"]),
        ):
            found = await client.get(f"/services?filters={filters}")
            assert sorted(service["Spec"]["Name"] for service in found) == expected
        (status, _), (bad, _) = (
            await client.ask("GET", '/services?filters={"x":["y"]}'),
            await client.ask("GET", '/services?filters={"mode":["y"]}'),
        )
        assert (status, bad) == (400, 400)
        (counted,) = await client.get('/services?status=true&filters={"name":["web"]}')
        assert counted["ServiceStatus"] == {
            "RunningTasks": 0,
            "DesiredTasks": 1,
            "CompletedTasks": 0,
        }


async def test_remove_frees_name_and_port(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        await created(client, body(EndpointSpec=published(8080)))
        assert (await client.ask("DELETE", "/services/web"))[0] == 200
        status, answer = await client.ask("DELETE", "/services/web")
        assert (status, answer["message"]) == (404, "service web not found")
        await created(client, body(EndpointSpec=published(8080)))


async def test_update_frees_old_port_and_claims_new_one(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        await created(client, body(EndpointSpec=published(8080)))
        version = (await client.get("/services/web"))["Version"]["Index"]
        changed = body(EndpointSpec=published(9090))
        assert (await updated(client, changed, version))[0] == 200
        await created(client, body("second", EndpointSpec=published(8080)))
        status, _ = await client.ask(
            "POST", "/services/create", body("third", EndpointSpec=published(9090))
        )
        assert status == 400


async def test_without_quorum_requests_get_503_but_local_reads_work(tmp_path: Path) -> None:
    async with manager_api(tmp_path, timeout=0.2) as (manager, client):
        await created(client, body())
        manager.kv.reachable = False
        status, answer = await client.ask("GET", "/services")
        assert status == 503
        assert "does not have a leader" in answer["message"]
        assert (await client.ask("POST", "/services/create", body("b")))[0] == 503
        local = {"X-Shoal-Read": "local"}
        status, found = await client.ask("GET", "/services", headers=local)
        assert (status, len(found)) == (200, 1)


async def test_invalid_body_is_rejected_and_creates_nothing(tmp_path: Path) -> None:
    bad: list[Any] = [
        b"",
        b"{",
        b"[]",
        b'{"Name": 5}',
        b'{"Name":"a"} x',
        body(Mode={"Replicated": {"Replicas": -1}}),
        body(Mode={"Replicated": {"Replicas": 10**30}}),
        body(Mode={"Replicated": {"Replicas": "many"}}),
        body(Mode={"Replicated": {}, "Global": {}}),
        body("bad name"),
        body("a" * 64),
        body(TaskTemplate={}),
        body(Labels={"big": "x" * (1 << 20)}),
    ]
    async with manager_api(tmp_path) as (_, client):
        for payload in bad:
            status, answer = await client.ask("POST", "/services/create", payload)
            assert status == 400, payload
            assert answer["message"]
        status, _ = await client.ask("POST", "/services/create", b"x" * (5 << 20))
        assert status == 400
        assert await client.get("/services") == []
        assert (await client.ask("POST", "/services/web/update", body()))[0] == 400


async def test_registry_credentials_are_stored_encrypted(tmp_path: Path) -> None:
    sent = base64.b64encode(b'{"Username": "a", "email": null}').decode()
    header = {"X-Registry-Auth": sent}
    async with manager_api(tmp_path) as (manager, client):
        status, answer = await client.ask("POST", "/services/create", body(), header)
        assert status == 201
        service = manager.memory.service(ServiceID(answer["ID"]))
        assert service is not None
        kept = registry_auth_of(manager.sealer, service)
        assert base64.urlsafe_b64decode(kept) == b'{"username":"a"}'
        assert kept[:4].encode() not in service.registry_auth
        wrong = {"X-Registry-Auth": "!!"}
        assert (await client.ask("POST", "/services/create", body("b"), wrong))[0] == 400


async def test_credentials_do_not_follow_the_image_to_another_registry(tmp_path: Path) -> None:
    login = {"X-Registry-Auth": base64.b64encode(b'{"username": "a"}').decode()}
    async with manager_api(tmp_path) as (manager, client):
        await created(client, body())
        steps = ("a.test/x", login, True), ("b.test/x", None, False), ("a.test/y", None, True)
        for image, header, has_login in steps:
            version = (await client.get("/services/web"))["Version"]["Index"]
            spec = body() | {"TaskTemplate": {"ContainerSpec": {"Image": image}}}
            path = f"/services/web/update?version={version}"
            assert (await client.ask("POST", path, spec, header))[0] == 200
            (service,) = manager.memory.services()
            assert bool(registry_auth_of(manager.sealer, service)) is has_login
