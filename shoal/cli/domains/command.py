"""`shoal domain`: adds, removes and lists the domains of an app."""

import argparse

from shoal.cli.apps.app_selection import add_app_argument, selected_app
from shoal.cli.apps.canary_flags import add_canary_arguments
from shoal.cli.apps.progress.display import say
from shoal.cli.apps.registry_logins import credentials_for_domain
from shoal.cli.apps.report import roll_out
from shoal.cli.apps.rollout import RolloutClient, add_rollout_arguments
from shoal.cli.apps.targets import app_status, service_of
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments
from shoal.cli.client.follower import Follower
from shoal.cli.consent import consent_of
from shoal.cli.domains.listing import print_domains
from shoal.cli.subcommands import add_command, add_subcommands, set_action
from shoal.cli.tables import add_json_argument, print_json
from shoal.model.api.apps.domains import DomainChange, DomainList
from shoal.model.api.routes.shoal_routes import DOMAIN_CHANGE, DOMAIN_LIST
from shoal.model.ingress.domain_label import parse_pasted_route


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = add_subcommands(parser)
    add = add_command(commands, "add", "serve the app at a domain")
    add.add_argument(
        "domains", nargs="+", metavar="DOMAIN", help="DOMAIN[/PATH][:CONTAINER_PORT], or a URL"
    )
    add.add_argument("-s", "--service", default="", help="default: the app's web service")
    add.add_argument(
        "--email", default="", help="get certificates from Let's Encrypt and accept its terms"
    )
    remove = add_command(commands, "rm", "stop serving the app at a domain")
    remove.add_argument("domains", nargs="+", metavar="DOMAIN")
    listing = add_command(commands, "ls", "list domains, their DNS check and certificate")
    add_json_argument(listing)
    for command in (add, remove):
        add_canary_arguments(command)
        add_rollout_arguments(command)
    for command in (parser, add, remove, listing):
        add_app_argument(command)
    add_connection_arguments(parser)
    for command, action in ((add, _add), (remove, _remove), (listing, _list)):
        set_action(command, action)


async def _list(client: Client, arguments: argparse.Namespace) -> int:
    app = await selected_app(client, arguments)
    domains = (await _domains(client, app)).domains
    if arguments.json:
        print_json(domains)
    elif domains:
        print_domains(domains)
    else:
        say(f"{app} has no domain. Add one with `shoal domain add DOMAIN --app {app}`.")
    return 0


async def _add(client: Client, arguments: argparse.Namespace) -> int:
    app, service = await selected_app(client, arguments), arguments.service
    if service:
        known = [found.name for found in (await app_status(client, app)).services]
        service = service_of(app, service, known)
    change = DomainChange(
        add=tuple(arguments.domains),
        service=service,
        email=arguments.email,
        credentials=await credentials_for_domain(client, say),
        timeout=arguments.timeout,
        canary=arguments.canary,
    )
    if status := await _send(client, app, change, arguments):
        return status
    names = {parse_pasted_route(text).name for text in change.add}
    print()
    listed = await Follower().ask(_domains, client, app)
    print_domains([row for row in listed.domains if row.name in names])
    return 0


async def _remove(client: Client, arguments: argparse.Namespace) -> int:
    change = DomainChange(
        remove=tuple(arguments.domains), timeout=arguments.timeout, canary=arguments.canary
    )
    return await _send(client, await selected_app(client, arguments), change, arguments)


async def _send(
    client: Client, app: str, change: DomainChange, arguments: argparse.Namespace
) -> int:
    rollout = RolloutClient(client, app, consent_of(arguments))
    return await roll_out(rollout, DOMAIN_CHANGE, change, f"Updating {app}", arguments.progress)


async def _domains(client: Client, app: str) -> DomainList:
    return await client.get(DOMAIN_LIST.path(app=app), DomainList)
