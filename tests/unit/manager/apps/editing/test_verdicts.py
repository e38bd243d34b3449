"""An edit gets the checks and the verdict of `shoal deploy`."""

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from shoal.model.ingress.traefik_source import CAPABLE_LABEL
from shoal.model.objects import EngineDescription, NodeDescription, NodeReport
from tests.unit.manager.api.control_loop import control_loop
from tests.unit.manager.api.manager_api import Client, manager_api
from tests.unit.manager.apps.editing.test_edits import IN_SHOP, SHOP, WEB, create, preview, send

STOPPED = {"Replicated": {"Replicas": 0}}
DOMAIN = "replicas: 0\n      labels: {shoal.ingress.host: 'a.test:80'}"


@pytest.fixture
async def client(tmp_path: Path) -> AsyncIterator[Client]:
    """The nodes could run the ingress, but are drained, so nothing waits for a task."""
    async with manager_api(tmp_path) as (manager, made), control_loop(manager):
        description = NodeDescription(engine=EngineDescription(labels={CAPABLE_LABEL: "true"}))
        report = encode(NodeReport(description=description, addr=""))
        for node in list(manager.memory.nodes()):
            await manager.kv.txn((), (Put(keys.describe_key(node.id).encode(), report),))
            drain = {"Availability": "drain"}
            await made.ask("POST", f"/shoal/v1/nodes/{node.id}/availability", drain)
        yield made


async def verdict(client: Client, request: Any, query: str = "") -> Any:
    url = f"http://docker{request['Path']}{query}"
    async with client.session.post(url, json=request["Body"]) as response:
        return json.loads((await response.text()).splitlines()[-1])["Verdict"]


async def test_service_edit_fails_if_tasks_do_not_start(client: Client) -> None:
    await create(client, Mode=STOPPED)
    nowhere = "replicas: 1\n      placement: {constraints: [node.hostname==nowhere]}"
    shown = await preview(client, WEB, "replicas: 0", nowhere)
    await send(client, shown)
    found = await verdict(client, shown["Verify"], "?timeout=1")
    assert (found["Succeeded"], found["Summary"]) == (False, "the update of web has failed")


async def test_first_domain_turns_ingress_on(client: Client) -> None:
    await create(client, "shop_web", Labels=IN_SHOP, Mode=STOPPED)
    shown = await preview(client, SHOP, "replicas: 0", DOMAIN)
    assert "turns the ingress on" in shown["Notices"][-1]
    await verdict(client, shown["Requests"][0])
    assert (await client.get("/shoal/v1/ingress"))["On"]


async def test_edit_fails_if_ingress_was_turned_off(client: Client) -> None:
    await create(client, Mode=STOPPED)
    await client.ask("POST", "/shoal/v1/ingress", {})
    await client.ask("DELETE", "/shoal/v1/ingress")
    shown = await preview(client, WEB, "replicas: 0", DOMAIN)
    await send(client, shown)
    found = await verdict(client, shown["Verify"])
    assert (found["Succeeded"], "was turned off" in found["Summary"]) == (False, True)
    assert not (await client.get("/shoal/v1/ingress"))["On"]


async def test_edit_gets_the_same_warnings_as_deploy(client: Client) -> None:
    await create(client, Mode=STOPPED)
    text = (
        "services: {web: {image: 'app:1', volumes: ['data:/data'], deploy: {update_config:"
        " {order: start-first}}}}\nvolumes: {data: }"
    )
    assert "start-first has no effect" in str((await preview(client, WEB, "", text))["Notices"])
