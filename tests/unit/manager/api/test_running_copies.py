"""Who sees which running copies."""

from shoal.common.engine_http.callers import CALLER, encode_caller
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.api.routes.shoal_routes import RUNNING_COPIES
from shoal.model.volumes.copy_progress import CopyKind
from tests.unit.manager.api.manager_api import manager_api


async def test_user_limited_to_apps_sees_only_their_copies(tmp_path):
    ann = Caller(kind=CallerKind.PERSON, name="ann", role="deployer of shop")
    async with manager_api(tmp_path) as (manager, client):

        async def apps(query=""):
            headers = {CALLER: encode_caller(ann)}
            _, copies = await client.ask("GET", RUNNING_COPIES.path() + query, headers=headers)
            return [copy["App"] for copy in copies]

        for app in ("shop", "blog", ""):
            async with manager.copies.running(CopyKind.BACKUP, app=app):
                assert len(await client.get(RUNNING_COPIES.path())) == 1
                assert await apps() == await apps(f"?app={app}") == ["shop"] * (app == "shop")
