"""Who may stop, start, scale and run the services of an app."""

import json

import pytest

from manager.apps.commands.runs import Runs
from shoal.common.clock import SystemClock
from shoal.model.api.apps.lifecycle import CopyRequest
from shoal.model.apps.lifecycle import OneOff
from shoal.model.stack_labels import APP_LABEL
from tests.integration.access.test_roles import BIND, service
from tests.polling import until
from tests.unit.manager.api.control_loop import control_loop

APP = "/shoal/v1/apps/shop"


async def create(port, name, **container):
    spec = service(**container) | {"Name": f"shop_{name}", "Labels": {APP_LABEL: "shop"}}
    await port.as_root("POST /services/create", spec)


@pytest.mark.parametrize(
    ("action", "body"),
    [
        ("stop", {}),
        ("restart", {}),
        ("scale", {"Replicas": {"admin": 2}}),
        ("runs", {"Service": "admin", "Command": ["id"], "Detach": True}),
        ("runs", {"Service": "admin", "Command": ["id"], "Detach": True, "NoVolumes": True}),
        ("copies", {"Service": "admin", "Slot": 1}),
    ],
)
async def test_deployer_cannot_touch_a_privileged_service(port, action, body):
    await create(port, "web")
    await create(port, "admin", Mounts=BIND)
    before = list(port.manager.memory.services())
    status, answer = await port.ask(
        f"POST {APP}/{action}", await port.certificate("deployer"), body
    )
    assert status == 403
    assert "the host mount /srv" in answer["message"]
    assert list(port.manager.memory.services()) == before


async def test_deployer_runs_a_service_with_a_secret_but_cannot_copy_it_by_hand(port):
    secret = await port.as_root("POST /secrets/create", {"Name": "key", "Data": "aHVzaA=="})
    file = {"Name": "key", "UID": "0", "GID": "0", "Mode": 292}
    await create(
        port, "web", Secrets=[{"SecretID": secret["ID"], "SecretName": "key", "File": file}]
    )
    deployer = await port.certificate("deployer")
    body = {"Service": "web", "Command": ["id"], "Detach": True}
    async with (
        control_loop(port.manager),
        port.http.post(f"{port.url}{APP}/runs", json=body, ssl=deployer) as response,
    ):
        assert response.status == 200
        event = json.loads((await response.read()).splitlines()[-1])
    assert event["TaskID"]
    spec = (await port.root.get(f"/services/{event['ID']}"))["Spec"]
    assert spec["TaskTemplate"]["ContainerSpec"]["Secrets"][0]["SecretName"] == "key"
    assert (await port.ask("POST /services/create", deployer, spec | {"Name": "copy"}))[
        0
    ] == 403


async def test_run_without_a_client_ends_when_its_user_is_removed(port):
    await create(port, "web")
    deployer, view = await port.certificate("deployer"), port.manager.memory
    body = {"Service": "web", "Command": ["id"], "Detach": True}
    async with control_loop(port.manager):
        async with port.http.post(f"{port.url}{APP}/runs", json=body, ssl=deployer) as response:
            run = json.loads((await response.read()).splitlines()[-1])["ID"]
        assert view.service(run) is not None
        await port.as_root(f"DELETE /shoal/v1/access/users/{view.keyed(OneOff, run).user}")
        await until(lambda: view.service(run) is None)


async def test_deployer_cannot_use_an_admins_copy_of_a_privileged_sidecar(port):
    await create(port, "admin", Mounts=BIND)
    labels = {APP_LABEL: "shop", "shoal.run.pid": "service:shop_admin"}
    await port.as_root(
        "POST /services/create", service() | {"Name": "shop_s", "Labels": labels}
    )
    runs = Runs(port.manager.operations, SystemClock(), "shop")
    copy = await runs.create_for_copy(CopyRequest(service="s", slot=1))
    deployer, shown = (
        await port.certificate("deployer"),
        await port.root.get(f"/services/{copy.id}"),
    )
    update = f"POST /services/{copy.id}/update?version={shown['Version']['Index']}"
    for request in (update, f"POST {APP}/runs/{copy.id}/start"):
        status, answer = await port.ask(request, deployer, shown["Spec"])
        assert status == 403, request
        assert "the host mount /srv" in answer["message"]
