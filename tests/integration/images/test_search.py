"""Searches in a test index on loopback."""

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from agent.images.registry.endpoints import RegistrySettings
from agent.images.search import search, split_term
from shoal.model.errors import InvalidArgument, NotFound, Unavailable
from shoal.model.formats.registry_auth import RegistryAuth

FOUND = {"name": "web", "description": "serves", "star_count": 7, "is_official": True}


async def answer(request: web.Request) -> web.Response:
    if request.query["q"] == "nothing":
        return web.Response(status=404)
    asked = {"name": f"{request.query['q']} {request.query['n']}", "description": None}
    known = {"name": request.headers.get("Authorization", "")}
    return web.json_response({"num_results": 3, "results": [FOUND, asked, known]})


async def test_search_returns_results_and_reports_errors() -> None:
    app = web.Application()
    app.router.add_get("/v1/search", answer)
    async with TestServer(app, host="127.0.0.1") as server:
        host = f"127.0.0.1:{server.port}"
        auth = RegistryAuth(username="a", password="b")
        first, asked, known = await search(f"{host}/a b", 3, auth, RegistrySettings())
        assert (first.name, first.star_count, first.is_official) == ("web", 7, True)
        assert (asked.name, known.name) == ("a b 3", "Basic YTpi")
        with pytest.raises(NotFound, match="Unexpected status code 404"):
            await search(f"{host}/nothing", 0, None, RegistrySettings())
    with pytest.raises(Unavailable, match="cannot be searched"):
        await search("127.0.0.1:9/x", 0, None, RegistrySettings())


async def test_search_term_is_split_and_validated() -> None:
    assert split_term("library/web") == ("docker.io", "web")
    assert split_term("team/web") == ("docker.io", "team/web")
    assert split_term("r.example/team/web") == ("r.example", "team/web")
    with pytest.raises(InvalidArgument, match="should not have a scheme"):
        split_term("https://r.example/x")
    with pytest.raises(InvalidArgument, match="limit 101 is outside the range"):
        await search("x", 101, None, RegistrySettings())
