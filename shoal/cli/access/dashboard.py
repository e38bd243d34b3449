"""`shoal dashboard`: enables the dashboard and prints a one-time sign-in link."""

import argparse
import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator
from functools import partial

import msgspec
from yarl import URL

from shoal.cli.browser import open_in_browser
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.client.follower import write_rest
from shoal.cli.client.relay import RemoteConnection, tcp_relay
from shoal.cli.tables import add_json_argument, print_json
from shoal.model.access import api
from shoal.model.api.routes.shoal_routes import (
    DASHBOARD_DISABLE,
    DASHBOARD_ENABLE,
    DASHBOARD_TUNNEL,
)
from shoal.model.errors import ClusterError, InvalidArgument
lazy from shoal.cli.domains import dashboard

_NONE = "none"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    add = parser.add_argument
    add("switch", nargs="?", choices=("on", "off"), help="off also ends all sessions")
    add("--user", metavar="NAME", default="", help="sign in as this user (see `shoal access`)")
    add(
        "--address",
        metavar="HOST",
        default="",
        help="this manager's external DNS name or IP address",
    )
    add(
        "--port",
        type=int,
        help=f"serve the dashboard on this manager port (default: {api.DEFAULT_PORT})",
    )
    add(
        "--domain",
        default="",
        help="serve the dashboard at https://DOMAIN from now on; none removes the domain",
    )
    add("--email", default="", help="get certificates from Let's Encrypt and accept its terms")
    add("--direct", action="store_true", help="sign in at this manager, not at the domain")
    add("--no-open", action="store_true", help="do not open a browser")
    add(
        "--no-tunnel",
        action="store_true",
        help="with ssh://, print the manager's URL instead of tunnelling",
    )
    add_json_argument(parser, "print JSON; implies --no-open")


def run(arguments: argparse.Namespace) -> int:
    """Run the command. With a tunnel, it runs until Ctrl-C."""
    if arguments.switch == "off" and (arguments.domain or arguments.email):
        raise InvalidArgument("off takes no --domain: the domain stays until --domain none")
    if arguments.email and arguments.domain.lower() in ("", _NONE):
        raise InvalidArgument("--email needs --domain: see also `shoal ingress on --email`")
    return run_with_client(arguments, _off if arguments.switch == "off" else _on)


async def _off(client: Client, _: argparse.Namespace) -> int:
    await client.send("DELETE", DASHBOARD_DISABLE.path())
    print("The dashboard is off, and all sessions have ended.")
    return 0


async def _on(client: Client, arguments: argparse.Namespace) -> int:
    if arguments.domain:
        await _change_domain(client, arguments.domain, arguments.email)
    request = api.DashboardRequest(
        user=arguments.user,
        port=arguments.port,
        address=arguments.address,
        for_domain=not (arguments.direct or arguments.address or arguments.no_tunnel),
    )
    enable = partial(client.call, "POST", DASHBOARD_ENABLE.path(), api.Invitation, body=request)
    invitation = await (
        write_rest(enable, "The domain is changed") if arguments.domain else enable()
    )
    if invitation.domain:
        _show(invitation, invitation.domain, 443, arguments)
        return 0
    if not client.url.startswith("ssh://") or arguments.no_tunnel or arguments.address:
        dialled = URL(client.url).host if client.url.startswith("tcp://") else ""
        host = arguments.address or dialled or invitation.addresses[0]
        _show(invitation, host, invitation.port, arguments)
        return 0
    async with tcp_relay(invitation.port, partial(_dial, client)) as port:
        _show(invitation, "127.0.0.1", port, arguments)
        print(f"Tunnelling through {client.url}; press Ctrl-C to stop.", file=sys.stderr)
        await asyncio.Event().wait()
    return 0


async def _change_domain(client: Client, domain: str, email: str) -> None:
    if domain.lower() == _NONE:
        await dashboard.remove_domain(client)
    else:
        await dashboard.set_domain(client, domain, email)


@contextlib.asynccontextmanager
async def _dial(client: Client) -> AsyncIterator[RemoteConnection]:
    try:
        async with client.hijack(DASHBOARD_TUNNEL.path()) as (reader, writer):
            yield RemoteConnection.of(reader, writer)
    except ClusterError as error:  # the tunnel outlives a restart of the manager
        print(f"shoal: {error}", file=sys.stderr)
        raise ConnectionError(str(error)) from error


def _show(invitation: api.Invitation, host: str, port: int, flags: argparse.Namespace) -> None:
    url = f"{URL.build(scheme='https', host=host, port=port)}/#/login?code={invitation.code}"
    if flags.json:
        shown = {"url": url, **msgspec.structs.asdict(invitation)}
        print_json(shown)
        return
    print(
        f"This sign-in link works once and expires in {api.CODE_MINUTES} minutes:\n\n  {url}\n"
    )
    if invitation.domain:
        print("If the domain does not respond, use --direct.", flush=True)
    else:
        print(
            "The browser will warn about the certificate. Continue if its SHA-256 fingerprint"
            f" is\n\n  {invitation.fingerprint}",
            flush=True,
        )
    if not flags.no_open:
        open_in_browser(url)
