"""Selects the app of a command: `--app`, else `SHOAL_APP`, else the project in the folder."""

import argparse
import os
import re
from pathlib import Path

from shoal.cli.client.api import Client
from shoal.model.api.apps.status import AppStatus
from shoal.model.api.routes.shoal_routes import APP_LIST
from shoal.model.errors import InvalidArgument
lazy from shoal.cli.compose.project_name import project_name

APP_VARIABLE = "SHOAL_APP"
_APP = re.compile(r"\w[\w.-]*")
_LISTED_APPS = 10
ALL_APPS = APP_LIST.path(), {"all": "1"}


def app_name(text: str) -> str:
    """Validate an app name argument."""
    if not _APP.fullmatch(text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a valid app name: see shoal ps")
    return text


def add_app_argument(
    parser: argparse.ArgumentParser, *, short: bool = True, text: str = ""
) -> None:
    """Add `--app`, and `-a` if `short`. A command may add it to its subcommands too."""
    parser.add_argument(
        *(("-a", "--app") if short else ("--app",)),
        dest="app_flag",  # `app` is the positional argument of some commands
        metavar="APP",
        type=app_name,
        default=argparse.SUPPRESS,
        help=text or f"the app (default: {APP_VARIABLE}, or the project in this directory)",
    )


def add_optional_app(
    parser: argparse.ArgumentParser, text: str = "default: the selected app"
) -> None:
    """Add the positional argument APP."""
    parser.add_argument("app", nargs="?", type=app_name, metavar="APP", help=text)


def app_flag(arguments: argparse.Namespace) -> str:
    """Return the value of `--app`, or an empty string."""
    return str(vars(arguments).get("app_flag", ""))


def app_variable() -> str:
    """Return the value of `SHOAL_APP`, or an empty string."""
    text = os.environ.get(APP_VARIABLE, "").strip()
    if text and not _APP.fullmatch(text):
        raise InvalidArgument(f"{APP_VARIABLE}: {text!r} is not a valid app name")
    return text


def current_app(arguments: argparse.Namespace) -> str:
    """Return the selected app, or an empty string. The app need not be deployed."""
    if named := app_flag(arguments) or app_variable():
        return named
    try:
        directory = Path.cwd()
    except FileNotFoundError:  # the directory was deleted
        return ""
    return project_name(directory, os.environ)


async def selected_app(client: Client, arguments: argparse.Namespace) -> str:
    """Return the selected app, which need not be deployed. Raise if there is none."""
    if app := current_app(arguments):
        return app
    names = [app.name for app in await list_apps(client)]
    more = ", ..." if len(names) > _LISTED_APPS else ""
    known = f" (apps: {', '.join(names[:_LISTED_APPS])}{more})" if names else ""
    raise InvalidArgument(
        f"this directory has no project: name the app with --app or {APP_VARIABLE}{known}"
    )


async def list_apps(client: Client) -> list[AppStatus]:
    """Return the apps that the user may see, also those that have only a history."""
    path, query = ALL_APPS
    return await client.get(path, list[AppStatus], query=query)
