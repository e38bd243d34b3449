"""A service's secrets and configs must exist, and cannot be removed while in use."""

import base64
from pathlib import Path
from typing import Any

from tests.unit.manager.api.engine.test_services import created
from tests.unit.manager.api.manager_api import manager_api


def using(kind: str, identity: str, name: str = "one") -> dict[str, Any]:
    reference = {f"{kind}ID": identity, f"{kind}Name": name, "File": {"Name": "f"}}
    container = {"Image": "busybox", f"{kind}s": [reference]}
    return {"Name": "web", "TaskTemplate": {"ContainerSpec": container}}


async def test_referenced_secret_or_config_must_exist_and_cannot_be_removed(
    tmp_path: Path,
) -> None:
    async with manager_api(tmp_path) as (_, client):
        for kind, path in (("Secret", "secrets"), ("Config", "configs")):
            data = base64.b64encode(b"x").decode()
            said = {"Name": "one", "Data": data}
            _, made = await client.ask("POST", f"/{path}/create", said)
            for identity, name in (("nosuch", "one"), (made["ID"], "other")):
                body = using(kind, identity, name)
                status, answer = await client.ask("POST", "/services/create", body)
                assert status == 400
                sentence = f"ContainerSpec.{kind}s: {kind.lower()} not found: {name}"
                assert answer["message"].endswith(f"desc = TaskTemplate.{sentence}")
            await created(client, using(kind, made["ID"]))
            status, answer = await client.ask("DELETE", f"/{path}/one")
            assert status == 400
            in_use = f"{kind.lower()} 'one' is in use by the following service: web"
            assert answer["message"].endswith(f"desc = {in_use}")
            assert (await client.ask("DELETE", "/services/web"))[0] == 200
            assert (await client.ask("DELETE", f"/{path}/one"))[0] == 204


async def test_config_template_is_validated_on_create(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        for text, expected in (("{{.Service.Name}}", 201), ("{{range .}}{{end}}", 501)):
            body = {
                "Name": "tpl",
                "Data": base64.b64encode(text.encode()).decode(),
                "Templating": {"Name": "golang"},
            }
            assert (await client.ask("POST", "/configs/create", body))[0] == expected


async def test_data_update_replaces_object_only_with_replace_label(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        for kind, path in (("Secret", "secrets"), ("Config", "configs")):
            old, new = (base64.b64encode(data).decode() for data in (b"old", b"new"))
            plain = {"Name": "one", "Labels": {}, "Data": old}
            _, made = await client.ask("POST", f"/{path}/create", plain)
            await created(client, using(kind, made["ID"]))

            async def update(at: str, said: dict[str, Any]) -> tuple[int, Any]:
                _, found = await client.ask("GET", at)
                version = found["Version"]["Index"]
                return await client.ask("POST", f"{at}/update?version={version}", said)

            status, answer = await update(f"/{path}/one", {**plain, "Data": new})
            assert status == 400
            assert "only updates to Labels are allowed" in answer["message"]
            allows = {"Labels": {"shoal.replace": "true"}}
            assert (await update(f"/{path}/one", {**plain, **allows}))[0] == 200
            assert (await client.ask("GET", f"/{path}/one"))[1]["ID"] == made["ID"]
            assert (await update(f"/{path}/one", {**plain, **allows, "Data": new}))[0] == 200
            (listed,) = (await client.ask("GET", f"/{path}"))[1]
            assert listed["ID"] != made["ID"]
            assert listed["Spec"]["Labels"] == allows["Labels"]
            if kind == "Config":
                assert listed["Spec"]["Data"] == new
            status, answer = await update(f"/{path}/{made['ID']}", {**plain, **allows})
            assert status == 400
            assert "one was replaced" in answer["message"]
            assert (await client.ask("DELETE", f"/{path}/one"))[0] == 204, (
                "the service has the old"
            )
            assert (await client.ask("DELETE", "/services/web"))[0] == 200


async def test_misspelled_shoal_label_is_rejected(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        body = {"Name": "one", "Data": "eA==", "Labels": {"shoal.replaced": "true"}}
        status, answer = await client.ask("POST", "/configs/create", body)
        assert status == 400
        assert "unknown label: did you mean shoal.replace?" in answer["message"]
