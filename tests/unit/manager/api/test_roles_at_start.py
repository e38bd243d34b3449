"""The checks of roles need nothing that starts later, such as the user API port."""

from pathlib import Path

from shoal.common.engine_http.callers import CALLER, encode_caller
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.access.image_names import NameChanges
from shoal.model.api.routes import shoal_routes
from tests.unit.manager.api.manager_api import manager_api

DEPLOYER = {CALLER: encode_caller(Caller(kind=CallerKind.PERSON, name="ci", role="deployer"))}


async def test_deployer_is_checked_before_the_user_port_opens(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        container = {"Image": "vpn:1", "CapabilityAdd": ["CAP_NET_ADMIN"]}
        spec = {"Name": "vpn", "TaskTemplate": {"ContainerSpec": container}}
        assert (await client.ask("POST", "/services/create", spec))[0] == 201
        route = shoal_routes.IMAGE_NAMES_CHECK
        for image, expected in (("web:1", 204), ("vpn:1", 403)):
            names = NameChanges(given=(f"docker.io/library/{image}",))
            status, answer = await client.ask(route.method, route.path(), names, DEPLOYER)
            assert status == expected, answer
