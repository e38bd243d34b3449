"""Suggests the app, node or volume that a mistyped name is close to.

The candidates come from the listings, which show users only what they may see.
"""

import argparse
import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from shoal.cli.client.api import Client
from shoal.model.api.routes import docker_routes, shoal_routes
from shoal.model.errors import ClusterError, ErrorCode, NotFound, PermissionDenied
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.formats.wording import with_suggestion

_SECONDS = 3

_Listing = Callable[[Client], Awaitable[list[str]]]


class _Named(SwarmJSON, frozen=True, kw_only=True):
    name: str


class _Description(SwarmJSON, frozen=True, kw_only=True):
    hostname: str = ""


class _Node(SwarmJSON, frozen=True, kw_only=True):
    description: _Description = _Description()


class _Inventory(SwarmJSON, frozen=True, kw_only=True):
    items: tuple[_Named, ...] = ()


async def _apps(client: Client) -> list[str]:
    apps = await client.get(shoal_routes.APP_LIST.path(), list[_Named], query={"all": "1"})
    return [app.name for app in apps]


async def _nodes(client: Client) -> list[str]:
    nodes = await client.get(docker_routes.NODE_LIST.path(), list[_Node])
    return [node.description.hostname for node in nodes]


async def _volumes(client: Client) -> list[str]:
    inventory = await client.get(shoal_routes.INVENTORY.path(kind="volumes"), _Inventory)
    return [volume.name for volume in inventory.items]


async def suggest_app(client: Client, error: ClusterError, app: str) -> None:
    """Add a suggestion to an error, if its cause may be that there is no such app."""
    await _suggest(client, error, _apps, [app])


async def suggest_arguments(
    client: Client, error: ClusterError, arguments: argparse.Namespace
) -> None:
    """Like `suggest_app`, for all names among a command's arguments."""

    def typed(*keys: str) -> list[str]:
        values = (vars(arguments).get(key) for key in keys)
        words = (v for value in values for v in (value if isinstance(value, list) else [value]))
        return [word for word in words if word and isinstance(word, str)]

    await _suggest(client, error, _apps, typed("app", "app_flag"))
    await _suggest(client, error, _nodes, typed("node", "nodes", "to"))
    if "app" not in arguments:  # the commands of an app name its volumes by their keys
        await _suggest(client, error, _volumes, typed("volume", "volumes"))


async def _suggest(
    client: Client, error: ClusterError, listing: _Listing, names: Sequence[str]
) -> None:
    # A user who is limited to apps is refused an app that does not exist, like any other one.
    causes = (NotFound, PermissionDenied) if listing is _apps else (NotFound,)
    if not names or not isinstance(error, causes) or error.code == ErrorCode.UNKNOWN_ROUTE:
        return
    with suppress(ClusterError, TimeoutError):  # the command's own error is the one to report
        async with asyncio.timeout(_SECONDS):
            known = await listing(client)
        for name in [name for name in names if name not in known][:1]:
            error.args = (with_suggestion(str(error), name, known),)
