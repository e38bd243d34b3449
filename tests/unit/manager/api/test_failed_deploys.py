"""A rollback keeps the release that works after a deploy that stored no version."""

import pytest

from shoal.model.apps.version_ledger import AppLedger
from tests.unit.manager.api.control_loop import control_loop
from tests.unit.manager.api.manager_api import manager_api

SHOP = "http://docker/shoal/v1/apps/shop"
INVALID = {"Document": {"services": {"web": {}}}}


def release(name):
    web = {"image": "web@sha256:" + "0" * 64, "command": [name], "deploy": {"replicas": 0}}
    return {"Document": {"services": {"web": web}}}


@pytest.mark.parametrize(
    ("path", "body", "kept"),
    [("deploy", INVALID, "two"), ("deploy/fail", None, "two"), ("plan", INVALID, "one")],
)
async def test_rollback_after_a_failure_without_a_version(tmp_path, path, body, kept) -> None:
    async with manager_api(tmp_path) as (manager, client), control_loop(manager):

        async def post(path, body):
            async with client.session.post(f"{SHOP}/{path}", json=body) as response:
                return await response.text()

        await post(path, body)
        assert not manager.memory.all_keyed(AppLedger)
        for name in "one", "two":
            assert '"IsVerified":true' in await post("deploy", release(name))
        await post(path, body)
        assert '"Succeeded":true' in await post("rollback", {})
        (web,) = manager.memory.services()
        assert web.spec.task_template.container_spec.args == (kept,)
