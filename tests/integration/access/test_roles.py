"""Read access of viewers and write access of deployers."""

from typing import Any

import pytest

from manager.access.deployer_images import MAX_LISTED
from manager.cluster_objects.credentials import registry_auth_of
from shoal.model.access.api import Role
from shoal.model.api.routes.table import ROUTES
from tests.architecture.test_routes import example
from tests.integration.access.port import Port

BIND = [{"Type": "bind", "Source": "/srv", "Target": "/srv"}]
IMAGE = f"registry.test/web@sha256:{'a' * 64}"


def service(**container: Any) -> dict[str, Any]:
    return {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": IMAGE, **container}}}


async def update(port: Port) -> str:
    version = (await port.root.get("/services/web"))["Version"]["Index"]
    return f"POST /services/web/update?version={version}"


async def test_route_roles_are_enforced_for_certificates_and_sessions(port: Port) -> None:
    for role in (Role.VIEWER, Role.DEPLOYER):
        certificate, token = await port.certificate(role), await port.token(role)
        for row in (row for row in ROUTES if not role.includes(row.role)):
            for prefix in ("/v1.44", "/api"):
                route = f"{row.method} {prefix}{example(row.pattern)}"
                answer = await port.ask(route, certificate, Authorization=f"Bearer {token}")
                assert answer[0] == 403, route


@pytest.mark.parametrize(
    ("role", "request_line"),
    [
        # The query ends like an allowed path: https://github.com/twistlock/authz/issues/50
        ("viewer", "GET /containers/a/export?b=/json"),
        ("viewer", "GET /swarm?a=/nodes"),
        ("deployer", "POST /containers/prune?a=/start"),
        # A container's files: https://github.com/Tecnativa/docker-socket-proxy/issues/182
        ("viewer", "GET /containers/json/export"),
        ("viewer", "GET /containers/a/archive?path=/json"),
        ("viewer", "HEAD /containers/a/archive?path=/"),
        ("viewer", "GET /containers/a/export/json"),
        ("viewer", "GET /images/a/json/get"),
        # Other methods: https://github.com/Tecnativa/docker-socket-proxy/issues/114
        ("viewer", "POST /containers/json/exec"),
        ("viewer", "DELETE /containers/json"),
        ("deployer", "DELETE /secrets/create"),
        ("deployer", "PUT /volumes/create"),
    ],
)
async def test_request_that_resembles_an_allowed_route_is_refused(
    port: Port, role: str, request_line: str
) -> None:
    assert (await port.ask(request_line, await port.certificate(role)))[0] == 403


async def test_stream_request_is_validated_and_authorized(port: Port) -> None:
    await port.certificate("viewer")
    token = await port.token("viewer")
    requests: list[tuple[dict[str, Any], int]] = [
        ({"path": "/nodes", "token": ""}, 401),
        ({"path": "/swarm"}, 403),
        ({"path": "/nodes/../swarm"}, 403),
        ({"path": "/images/x/get#/json"}, 400),
        ({"path": "/nodes? HTTP/1.1\r\n\r\nGET /swarm"}, 400),
        ({"path": "/nodes", "headers": {"Accept": "a\r\nX-Shoal-Caller: b"}}, 400),
    ]
    for request, status in requests:
        async with port.http.ws_connect(f"{port.url}/stream", ssl=port.tls()) as stream:
            await stream.send_json({"token": token, **request})
            assert (await stream.receive_json())["status"] == status, request


async def test_viewers_see_no_secrets(port: Port) -> None:
    await port.as_root("POST /services/create", service(Env=["A=hush"], Args=["hush"]))
    await port.as_root("POST /configs/create", {"Name": "web", "Data": "hush"})
    viewer, deployer = await port.certificate("viewer"), await port.certificate("deployer")
    for path in ("/services", "/services/web", "/configs", "/configs/web"):
        assert "hush" in str(await port.ask(f"GET {path}", deployer))
        status, answer = await port.ask(f"GET {path}", viewer)
        assert (status, "hush" in str(answer)) == (200, False)


async def test_no_route_gives_a_deployer_a_privileged_service(port: Port) -> None:
    deployer = await port.certificate("deployer")

    async def refused(route: str, body: Any = None) -> None:
        forged = '{"Kind":"person","Name":"x","Role":"admin"}'
        status, answer = await port.ask(route, deployer, body, X_Shoal_Caller=forged)
        assert (status, "host mount /srv" in answer["message"]) == (403, True), answer

    await refused("POST /services/create", service(Mounts=[], mOUNTS=BIND))
    volumes = [{"type": "bind", "source": "/srv", "target": "/srv"}]
    app = {"name": "a", "services": {"web": {"image": IMAGE, "volumes": volumes}}}
    await refused("POST /shoal/v1/apps/a/deploy", {"Document": app})
    assert await port.root.get("/shoal/v1/apps") == []
    config = await port.as_root("POST /configs/create", {"Name": "c", "Data": "YQ=="})
    script = {"ConfigID": config["ID"], "ConfigName": "c", "File": {"Name": "c"}}
    await port.as_root("POST /services/create", service(Mounts=BIND, Configs=[script]))
    await refused(await update(port), service(Mounts=BIND, Args=["mine"]))
    await refused("DELETE /services/web")
    version = (await port.root.get("/configs/c"))["Version"]["Index"]
    replaced = {"Name": "c", "Data": "Yg==", "Labels": {"shoal.replace": "true"}}
    await refused(f"POST /configs/c/update?version={version}", replaced)
    await port.as_root(await update(port), service())
    await refused(await update(port) + "&rollback=previous", service())
    assert (await port.ask(await update(port), deployer, service(Args=["mine"])))[0] == 200


async def test_image_tagged_by_a_deployer_cannot_run_privileged(port: Port) -> None:
    theirs, other = (f"@sha256:{digit * 64}" for digit in "ab")
    await port.as_root("POST /internal/image-names", {"made": [f"tool:latest{theirs}"]})
    await port.as_root("POST /services/create", service(Image="tool"))

    async def status(image: str) -> int:
        spec = service(Image=image, Mounts=BIND)
        return (await port.root.ask("POST", (await update(port)).split()[1], spec))[0]

    for image in ("tool", f"docker.io/library/tool:latest{theirs}"):
        assert await status(image) == 403
    for image in (f"tool{theirs}", f"tool:latest{other}", "tool:own"):
        assert await status(image) == 200
    many = [f"tool:{number}{theirs}" for number in range(MAX_LISTED)]
    await port.as_root("POST /internal/image-names", {"made": many})
    assert (await status("tool:own"), await status(f"tool:0{theirs}")) == (200, 403)


async def test_deployers_cannot_reuse_secrets_or_registry_logins_elsewhere(port: Port) -> None:
    deployer = await port.certificate("deployer")
    secret = await port.as_root("POST /secrets/create", {"Name": "s", "Data": "YQ=="})
    secrets = [{"SecretID": secret["ID"], "SecretName": "s", "File": {"Name": "s"}}]
    spec = service(Secrets=secrets)
    assert (await port.ask("POST /services/create", deployer, spec))[0] == 403
    login = {"X-Registry-Auth": "eyJ1c2VybmFtZSI6ImEiLCJwYXNzd29yZCI6ImIifQ=="}
    await port.root.ask("POST", "/services/create", spec, login)
    for image, has_login in ((IMAGE[:-1] + "b", True), (f"other.{IMAGE}", False)):
        changed = service(Secrets=secrets, Image=image)
        assert (await port.ask(await update(port), deployer, changed))[0] == 200
        (stored,) = port.manager.memory.services()
        assert bool(registry_auth_of(port.manager.operations.sealer, stored)) is has_login
    moved, own = service(Secrets=secrets, Image=f"other.{IMAGE}"), login["X-Registry-Auth"]
    assert (await port.ask(await update(port), deployer, moved, X_Registry_Auth=own))[0] == 200


async def test_deployers_cannot_take_cluster_ports_or_remove_ingress_network(
    port: Port,
) -> None:
    deployer = await port.certificate("deployer")
    ports = {"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": port.number}]}}
    assert (await port.ask("POST /services/create", deployer, service() | ports))[0] == 403
    assert (await port.ask("DELETE /networks/ingress", deployer))[0] == 403


async def test_deployer_volume_is_rejected_until_nodes_report_host_mounts(port: Port) -> None:
    spec = service(Mounts=[{"Type": "volume", "Source": "data", "Target": "/data"}])
    _, answer = await port.ask(
        "POST /services/create", await port.certificate("deployer"), spec
    )
    assert "which of its volumes are host mounts" in answer["message"]
    assert answer["Code"] == "NodeSilent"  # a deploy from git tries again
