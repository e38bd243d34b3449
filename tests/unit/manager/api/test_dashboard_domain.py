"""The dashboard's domain and an app's exclude each other, whichever comes first."""

from datetime import timedelta
from pathlib import Path

import pytest

from manager.access.sessions import Principal
from shoal.model.access.api import Role
from shoal.model.access.records import SignInLink
from shoal.model.errors import Unauthenticated
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from tests.integration.access.port import SteppedClock
from tests.unit.manager.api.manager_api import Client, manager_api, running_manager

PATH = "/shoal/v1/dashboard/domain"


async def create(client: Client, name: str, domain: str) -> int:
    spec = {"Name": name, "Labels": {DOMAIN_LABEL: domain}}
    spec["TaskTemplate"] = {"ContainerSpec": {"Image": "one"}}
    return (await client.ask("POST", "/services/create", spec))[0]


async def test_domain_belongs_to_its_first_user_until_removed(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        assert await create(client, "a", "a.test/path,*.b.test") == 201
        for domain, status in (("A.test", 409), ("*.c.test", 400), ("c.test/x", 400)):
            assert (await client.ask("PUT", PATH, {"Domain": domain}))[0] == status
        await manager.backend.access.domain.set("shoal.b.test")
        assert await create(client, "b", "SHOAL.b.test./path") == 400
        assert [row["Name"] for row in (await client.get(PATH))["Domains"]] == ["shoal.b.test"]
        assert (await client.ask("DELETE", PATH))[0] == 204
        assert await create(client, "b", "shoal.b.test") == 201


async def test_stored_sign_in_link_expires_and_is_no_session() -> None:
    async with running_manager(clock=(clock := SteppedClock())) as manager:
        access = manager.backend.access
        code = await access.domain.new_code(Principal("ann", Role.ADMIN))
        (link,) = manager.memory.all_keyed(SignInLink)
        with pytest.raises(Unauthenticated):
            access.sessions.check(link.sealed_session)
        clock.ahead += timedelta(minutes=11)
        with pytest.raises(Unauthenticated, match="has expired"):
            await access.domain.redeem(code)
