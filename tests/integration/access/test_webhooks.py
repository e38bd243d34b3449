"""The webhook of a git source and the token of its job, on the real user API port."""

import asyncio
import io
from collections.abc import AsyncIterator
from functools import partial

import pytest
from yarl import URL

from manager.cluster_objects.wait_until import wait_until
from shoal.common.engine_http.client import Client
from shoal.model.access.records import AppUser
from shoal.model.access.token_format import parse_token
from shoal.model.git.sources import GitBranch
from tests.doubles.git_jobs import GitServer
from tests.integration.access.port import Port
from tests.unit.manager.api.manager_api import ME

SOURCE = "/shoal/v1/apps/shop/git"


@pytest.fixture
async def git(port: Port) -> AsyncIterator[GitServer]:
    """A source whose builds never end, in a cluster without the dashboard."""
    manager = port.manager
    manager.agents.sockets[ME] = port.directory / "docker.sock"
    async with asyncio.TaskGroup() as group:
        server = GitServer(manager, Client("api", partial(manager.agents.connect, ME)), group)
        server.build_seconds, server.list_seconds = 3600, 0
        server.push(dict)
        server.elect()
        await port.as_root(f"PUT {SOURCE}", {"URL": "https://git.test/shop"})
        await manager.backend.access.switch_off()
        yield server
        server.resign()


async def test_webhook_needs_its_key_and_takes_any_body(port: Port, git: GitServer) -> None:
    path = URL((await port.as_root(f"GET {SOURCE}"))["WebhookURL"]).path_qs
    for wrong in (path[:-1], path.partition("?")[0], f"{path}%ff", path.replace("shop", "a")):
        assert (await port.ask(f"POST {wrong}"))[0] == 404
    commit, memory = git.push(dict), port.manager.memory
    body = io.BytesIO(bytes(26 << 20))
    async with port.http.post(port.url + path, data=body, ssl=port.tls()) as response:
        assert response.status == 200
    assert await wait_until(
        memory, lambda: memory.keyed(GitBranch, "shop").commit.id == commit, 30
    )


async def test_token_of_a_job_has_one_app_and_ends_with_it(port: Port, git: GitServer) -> None:
    memory = port.manager.memory
    assert await wait_until(
        memory, lambda: bool(memory.keyed(GitBranch, "shop").commit.message), 30
    )
    token, file = parse_token(git.deploys[0].token), port.directory / "job.pem"
    file.write_text(token.key + token.certificate)
    (job := port.tls()).load_cert_chain(file)
    status, source = await port.ask(f"GET {SOURCE}", job)
    assert (status, source["WebhookURL"]) == (200, "")
    for route in (f"POST {SOURCE}/sync", f"DELETE {SOURCE}", "GET /shoal/v1/apps/blog/git/log"):
        assert (await port.ask(route, job))[0] in (403, 404)
    await port.invite()
    await port.as_root(f"DELETE {SOURCE}")
    assert await wait_until(memory, lambda: not memory.all_keyed(AppUser), 30)
    assert (await port.ask(f"GET {SOURCE}", job))[0] == 401
