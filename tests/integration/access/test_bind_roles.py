"""Deployers may bind project files, but can neither supply nor read a privileged service's."""

import base64
import json
import ssl
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web

from manager.apps.history.releases import KEPT_VERSIONS
from shoal import __version__
from tests.integration.access.port import Port
from tests.integration.access.test_roles import BIND, IMAGE, service

PATH, DIGEST = "/shoal/v1/apps/shop", "c" * 64
SITE = {"type": "bind", "source": "./site", "target": "/site", "read_only": True}


def upload(manifest: str, digest: str = DIGEST) -> str:
    return f"shoal.invalid/files:{digest}@sha256:{manifest * 64}"


def request(image: str = "", digest: str = DIGEST, **settings: Any) -> dict[str, Any]:
    web_service = {"image": IMAGE, "volumes": [SITE], "deploy": {"replicas": 0}, **settings}
    return {
        "Document": {"services": {"web": web_service}},
        "Binds": {
            "./site": {"Kind": "directory", "Tracked": {"Digest": digest, "Image": image}}
        },
    }


def seeded(name: str, seed: str, **mount: Any) -> dict[str, Any]:
    labels = {"io.shoal.bind.path": "./conf", "io.shoal.bind.tracked": seed}
    mount = {"Type": "volume", "Source": "conf", "Target": "/c", **mount}
    return service(Mounts=[{"VolumeOptions": {"Labels": labels}, **mount}]) | {"Name": name}


@pytest.fixture(autouse=True)
async def agents(port: Port) -> AsyncIterator[None]:
    """Run fake agents of the current version that report every image and no volumes."""

    async def answer(_: web.BaseRequest) -> web.Response:
        return web.json_response({"GitCommit": f"shoal-{__version__}", "Volumes": []})

    runner, socket = web.ServerRunner(web.Server(answer)), port.directory / "agent.sock"
    await runner.setup()
    await web.UnixSite(runner, str(socket)).start()
    port.manager.agents.sockets = {node.id: socket for node in port.manager.memory.nodes()}
    yield
    await runner.cleanup()


async def deploy(port: Port, who: ssl.SSLContext, body: dict[str, Any]) -> None:
    async with port.http.post(f"{port.url}{PATH}/deploy", json=body, ssl=who) as answer:
        last = (await answer.text()).splitlines()[-1]
    assert json.loads(last).get("Verdict", {}).get("Succeeded"), last


async def known(port: Port, who: ssl.SSLContext, **settings: Any) -> list[str]:
    _, (root,) = await port.ask(f"POST {PATH}/binds", who, request(**settings))
    return list(root["Known"])


async def test_privileged_service_reuses_only_files_uploaded_by_admin(port: Port) -> None:
    deployer, admin = await port.certificate("deployer"), await port.certificate("admin")
    await deploy(port, deployer, request(upload("1")))
    assert await known(port, deployer) == await known(port, admin) == [DIGEST]
    assert await known(port, admin, privileged=True) == []
    assert await known(port, admin, ports=[{"target": 80, "published": port.number}]) == []
    await deploy(port, admin, request(upload("2"), privileged=True))
    assert upload("2") in str((await port.root.get("/services/shop_web"))["Spec"])
    assert await known(port, admin, privileged=True) == [DIGEST]
    changed = request(upload("3", "d" * 64), "d" * 64, privileged=True)
    assert (await port.ask(f"POST {PATH}/deploy", deployer, changed))[0] == 403


async def test_deployer_cannot_seed_volume_of_privileged_service(port: Port) -> None:
    deployer, create = await port.certificate("deployer"), "POST /services/create"
    assert (await port.ask(create, deployer, seeded("first", upload("1"))))[0] == 201
    shared = {"Type": "volume", "Source": "conf", "Target": "/conf"}
    await port.as_root(create, service(Mounts=[*BIND, shared]))
    status, answer = await port.ask(create, deployer, seeded("second", upload("2")))
    assert status == 403
    assert "copies files to volume conf of service web, which has" in answer["message"]
    version = (await port.root.get("/services/first"))["Version"]["Index"]
    scaled = seeded("first", upload("1")) | {"Mode": {"Replicated": {"Replicas": 0}}}
    route = f"POST /services/first/update?version={version}"
    assert (await port.ask(route, deployer, scaled))[0] == 200


async def test_seed_labels_are_validated(port: Port) -> None:
    for spec in (
        seeded("a", "alpine"),
        seeded("a", f"shoal.invalid/files:{DIGEST}"),
        seeded("a", upload("1"), Source=""),
    ):
        status, answer = await port.root.ask("POST", "/services/create", spec)
        assert (status, "VolumeOptions.Labels" in answer["message"]) == (400, True), answer


KEY = base64.b64encode(b"private").decode()
BOUND_KEY = {"type": "bind", "source": "./tls.key", "target": "/key", "read_only": True}


def project(**services: dict[str, Any]) -> dict[str, Any]:
    idle = {"image": IMAGE, "deploy": {"replicas": 0}}
    document = {"services": {name: idle | keys for name, keys in services.items()}}
    return {"Document": document, "Files": {"./tls.key": KEY}, "RemoveOrphans": True}


async def config_data(port: Port, who: ssl.SSLContext) -> str:
    _, (listed,) = await port.ask("GET /configs", who)
    _, inspected = await port.ask(f"GET /configs/{listed['ID']}", who)
    assert inspected == listed
    return str(listed["Spec"]["Data"])


async def test_bound_file_of_privileged_service_stays_with_admins(port: Port) -> None:
    deployer, admin = await port.certificate("deployer"), await port.certificate("admin")
    vpn = {"volumes": [BOUND_KEY], "cap_add": ["NET_ADMIN"]}
    await deploy(port, admin, project(vpn=vpn))
    await deploy(port, deployer, project(vpn=vpn, web={}))
    spec = (await port.root.get("/services/shop_vpn"))["Spec"]
    reader = service(Configs=spec["TaskTemplate"]["ContainerSpec"]["Configs"])
    assert [await config_data(port, who) for who in (admin, deployer)] == [KEY, ""]
    status, answer = await port.ask("POST /services/create", deployer, reader)
    assert (status, "files of service shop_vpn" in answer["message"]) == (403, True)

    await deploy(port, admin, project(web={}))
    for number in range(KEPT_VERSIONS + 1):
        await deploy(port, deployer, project(web={"hostname": f"h{number}"}))
    assert await config_data(port, deployer) == ""
    status, answer = await port.ask("POST /services/create", deployer, reader)
    assert (status, "former privileged service" in answer["message"]) == (403, True)

    await deploy(port, admin, project(vpn=vpn, web={"volumes": [BOUND_KEY]}))
    assert await config_data(port, deployer) == KEY
    assert (await port.ask("POST /services/create", deployer, reader))[0] == 201


async def test_deployer_cannot_mount_bound_folders_of_privileged_service(port: Port) -> None:
    deployer, create = await port.certificate("deployer"), "POST /services/create"
    await deploy(port, await port.certificate("admin"), request(upload("1"), privileged=True))
    root = seeded("root", upload("2"))
    root["TaskTemplate"]["ContainerSpec"]["CapabilityAdd"] = ["CAP_NET_ADMIN"]
    await port.as_root(create, root)
    volume = {"Type": "volume", "Source": "conf", "Target": "/c"}
    for spec in (
        service(Mounts=[{"Type": "image", "Source": upload("1", "e" * 64), "Target": "/c"}]),
        service(Image=upload("2")),
        service(Mounts=[volume]),
        seeded("copy", upload("1"), Source="mine"),
    ):
        status, answer = await port.ask(create, deployer, spec)
        assert (status, "with files of service" in answer["message"]) == (403, True), answer
    container = {"Image": IMAGE, "HostConfig": {"Binds": ["conf:/c"]}}
    status, answer = await port.ask("POST /containers/create", deployer, container)
    assert (status, "with files of service root" in answer["message"]) == (403, True)
    assert (await port.ask(create, deployer, seeded("own", upload("3"), Source="mine")))[
        0
    ] == 201
