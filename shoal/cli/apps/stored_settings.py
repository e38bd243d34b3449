"""Asks a manager for an app's stored variables and secrets."""

from shoal.cli.client.api import Client
from shoal.model.api.app_settings import SettingsList
from shoal.model.api.route import Route
from shoal.model.errors import NotFound, PermissionDenied


async def stored_settings(client: Client, route: Route, app: str) -> SettingsList | None:
    """Return None if the manager is older than 0.3, and so does not have the route."""
    try:
        return await client.get(route.path(app=app), SettingsList)
    except NotFound:
        return None
    except PermissionDenied as error:
        if "needs the role admin" in str(error):  # its user API port says so of unknown routes
            return None
        raise
