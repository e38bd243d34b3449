"""`shoal registry login` with the agent's check, against a registry on this machine."""

import argparse
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from agent.api.images.pull_and_push import RegistryHandlers
from agent.images.registry.endpoints import RegistrySettings
from shoal.cli.client.api import Client
from shoal.cli.registry import _log_in
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.api.routes.docker_routes import REGISTRY_LOGIN
from shoal.model.api.routes.route import Scope
from shoal.model.errors import FailedPrecondition, InvalidArgument
from tests.integration.images.small_registry import Registry

LogIn = Callable[..., Awaitable[int]]


@pytest.fixture
def registry() -> Registry:
    return Registry()


@pytest.fixture
async def log_in(
    registry: Registry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[LogIn]:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    agent = SimpleNamespace(_store=SimpleNamespace(registries=RegistrySettings()))
    router, socket = Router(), tmp_path / "socket"
    router.add("POST", REGISTRY_LOGIN.path(), partial(RegistryHandlers.login, agent))
    async with (
        registry.serving() as host,
        EngineServer(router) as server,
        aclosing(Client("m1", str(socket))) as client,
    ):
        await server.serve_unix(socket)
        yield lambda password: _log_in(
            client, argparse.Namespace(registry=host, username="me", password=password)
        )


@pytest.mark.parametrize("scheme", ["Basic", "Bearer"])
async def test_only_the_right_password_is_stored(
    log_in: LogIn, registry: Registry, tmp_path: Path, capsys, scheme: str
) -> None:
    registry.locked = scheme
    with pytest.raises(FailedPrecondition, match="nothing was stored"):
        await log_in("guess")
    assert not (tmp_path / "config.json").exists()
    assert await log_in("pass word") == 0
    printed = capsys.readouterr()
    assert "Stored the login" in printed.out
    assert "pass word" not in printed.out
    assert not printed.err


async def test_password_that_the_registry_did_not_ask_for_is_called_unchecked(
    log_in: LogIn, capsys
) -> None:
    await log_in("guess")
    assert "could not be checked" in capsys.readouterr().err


@pytest.mark.parametrize("address", ["", " ", "https://", "/team"])
async def test_address_without_a_host_does_not_mean_docker_hub(address: str) -> None:
    """An unset variable in a script must not send the password to another registry."""
    arguments = argparse.Namespace(registry=address, username="me", password="secret")
    with pytest.raises(InvalidArgument, match="name the registry"):
        await _log_in(None, arguments)


def test_deployer_who_is_limited_to_apps_may_check_a_login() -> None:
    assert REGISTRY_LOGIN.scope is Scope.OPEN
