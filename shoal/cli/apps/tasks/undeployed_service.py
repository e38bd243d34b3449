"""Tells `shoal run` how to deploy a service that only the local project has."""

import argparse
import os
import shlex
from pathlib import Path

from shoal.cli.apps.app_selection import current_app
from shoal.cli.apps.project_folder import ProjectFolder
from shoal.cli.apps.targets import service_of
from shoal.cli.client.api import Client
from shoal.cli.compose.project_name import project_name
from shoal.cli.compose.project_options import ProjectOptions
from shoal.model.errors import ClusterError, NotFound


async def explain_if_undeployed(client: Client, arguments: argparse.Namespace) -> None:
    """Raise if the working directory's project has the service, which was not found."""
    owner, slash, _ = arguments.target.partition("/")
    try:
        app = owner if slash else current_app(arguments)
        options = ProjectOptions(directory=Path.cwd(), environment=os.environ, name=app)
        project = await ProjectFolder(options).load(client)
    except ClusterError, FileNotFoundError:  # no project here: the caller's error is right
        return
    known = {*project.services, *project.inactive_services}
    if (name := service_of(app, arguments.target, known)) not in known:
        return
    is_default = (
        app == project_name(Path.cwd(), os.environ) == current_app(argparse.Namespace())
    )
    deploy = shlex.join(("shoal", "deploy", *(() if is_default else ("--app", app)), name))
    why = ", because its profile is not active" if name in project.inactive_services else ""
    raise NotFound(
        f"service {name} is not deployed in app {app}{why}, and `shoal run` needs a deployed"
        f" service. Run `{deploy}` first. That also starts {name}, unless you give it"
        " `deploy: {replicas: 0}`"
    )
