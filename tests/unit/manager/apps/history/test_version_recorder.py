"""The requests of one `docker stack deploy` are recorded as one version."""

import json
from pathlib import Path
from urllib.parse import quote

from shoal.model.stack_labels import APP_LABEL, IMAGE_LABEL
from tests.unit.manager.api.manager_api import Client, manager_api

OF_STACK = "?filters=" + quote(json.dumps({"label": {f"{APP_LABEL}=shop": True}}))


async def write(client: Client, name: str, image: str, padding: int = 0) -> None:
    spec = {
        "Name": f"shop_{name}",
        "Labels": {APP_LABEL: "shop", IMAGE_LABEL: image, "padding": "x" * padding},
        "TaskTemplate": {"ContainerSpec": {"Image": image}},
    }
    status, found = await client.ask("GET", f"/services/shop_{name}")
    path = (
        f"shop_{name}/update?version={found['Version']['Index']}" if status == 200 else "create"
    )
    assert (await client.ask("POST", f"/services/{path}", spec))[0] in (200, 201)


async def stack_deploy(client: Client, **images: str) -> None:
    """Send the requests of `docker stack deploy --prune`."""
    for service in await client.get(f"/services{OF_STACK}"):
        if service["Spec"]["Name"].removeprefix("shop_") not in images:
            await client.ask("DELETE", f"/services/{service['ID']}")
    await client.get(f"/networks{OF_STACK}")
    for name, image in images.items():
        await client.get(f"/services{OF_STACK}")  # as `docker stack services` beside it
        await write(client, name, image)


async def test_back_to_back_stack_deploys_become_separate_versions(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        await stack_deploy(client, a="a", b="b")
        await stack_deploy(client, c="c", a="a:2", b="b")
        await stack_deploy(client, c="c", a="a:2", b="b")
        await stack_deploy(client, b="b:2", a="a:2")
        await write(client, "a", "a:3")
        versions = await client.get("/shoal/v1/apps/shop/history")
        assert [entry["Changes"] for entry in versions] == [
            ["a: added", "b: added"],
            ["a: image", "c: added"],
            ["b: image", "c: removed"],
            ["a: image"],
        ]
        (app,) = await client.get("/shoal/v1/apps")
        assert (app["Name"], app["Version"]) == ("shop", 4)
        for number, status in ((3, 204), (9, 404)):
            path = f"/shoal/v1/apps/shop/versions/{number}/fail"
            assert (await client.ask("POST", path))[0] == status
        assert (await client.get("/shoal/v1/apps/shop/history"))[2]["State"] == "failed"


async def test_stack_too_large_for_a_version_can_still_be_updated(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        for name, image in (("a", "a"), ("b", "b"), ("a", "a:2")):
            await write(client, name, image, padding=600_000)
        (version,) = await client.get("/shoal/v1/apps/shop/history")
        assert version["Images"] == {"a": "a:2", "b": "b"}
