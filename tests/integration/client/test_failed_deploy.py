"""`shoal deploy` tells the manager of a failure on its own side."""

import argparse
import asyncio

import pytest

from shoal import __version__
from shoal.cli.apps.deploy import command as deploy
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.api.routes.shoal_routes import API_VERSIONS
from shoal.model.api.routes.versions import API_VERSION, ApiVersions
from shoal.model.errors import ClusterError

VALID = "services: {web: {image: web}}"


@pytest.mark.parametrize(
    ("files", "flags", "apps"),
    [
        ({"compose.yaml": "services: [\n"}, [], ["shop"]),
        ({"compose.yaml": "\ufeffname: blog\r\nservices: [\r\n"}, [], ["blog"]),
        ({"compose.yaml": "name: $A\nservices: [", ".env": "A='blog'"}, [], ["blog"]),
        ({"compose.yaml": VALID, ".env": 'COMPOSE_PROJECT_NAME=blog\nA="b'}, [], ["blog"]),
        ({"compose.yaml": "services: [\n"}, ["-a", "blog"], ["blog"]),
        ({"compose.yaml": "name: [\n"}, [], []),
        ({}, ["-f", "missing.yaml"], ["shop"]),
        ({"compose.yaml": "services: {web: {image: '${NO_IMAGE:?}'}}"}, [], ["shop"]),
        ({"compose.yaml": "services: {web: {build: missing}}"}, [], ["shop"]),
        ({"compose.yaml": "services: [\n"}, ["--dry-run"], []),
        ({"compose.yaml": VALID}, ["--dry-run", "other"], []),
    ],
)
async def test_failure_is_noted_once(files, flags, apps, tmp_path_factory, monkeypatch) -> None:
    folder = tmp_path_factory.mktemp("api") / "shop"
    folder.mkdir()
    for name, text in files.items():
        (folder / name).write_text(text)
    monkeypatch.chdir(folder)
    # the command runs in a thread, which cannot handle signals
    monkeypatch.setattr(asyncio.SelectorEventLoop, "add_signal_handler", lambda *_: None)
    router, noted, parser = Router(), [], argparse.ArgumentParser()

    async def note(call):
        noted.append(call.parts["app"])
        return call.empty(204)

    async def versions(call):
        return call.json(ApiVersions(versions=(API_VERSION,), release=__version__))

    def run() -> int:
        deploy.add_arguments(parser)
        try:
            arguments = parser.parse_args(["-H", f"unix://{folder}.sock", *flags])
            return arguments.action(arguments)
        except ClusterError:
            return 1

    router.add("POST", "/shoal/v1/apps/{app}/deploy/fail", note)
    router.add("GET", API_VERSIONS.path(), versions)
    async with EngineServer(router) as server:
        await server.serve_unix(folder.with_suffix(".sock"))
        assert (await asyncio.to_thread(run), noted) == (1, apps)
