"""Asks a manager for an app's stored variables and secrets."""

from shoal.cli.client.api import Client
from shoal.cli.client.newer_routes import get_if_served
from shoal.model.api.apps.settings import SettingsList
from shoal.model.api.routes.route import Route


async def stored_settings(client: Client, route: Route, app: str) -> SettingsList | None:
    # COMPAT(peer 0.2): Returns None if the manager is older than 0.3, and so lacks the route.
    return await get_if_served(client, route.path(app=app), SettingsList)
