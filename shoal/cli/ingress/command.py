"""`shoal ingress on|off|status|upgrade`."""

import argparse
from typing import get_args

import msgspec

from shoal.cli.apps.progress.display import say
from shoal.cli.apps.registry_logins import credentials_for_traefik
from shoal.cli.apps.remote_cluster import RemoteCluster
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments
from shoal.cli.client.follower import RUN_AGAIN, on_interrupt, write_rest
from shoal.cli.client.waiting import reminding
from shoal.cli.ingress import floating_ip
from shoal.cli.ingress.certificates import add_commands, read_pem_files
from shoal.cli.ingress.proxies import add_proxy_arguments, print_proxies, with_proxies
from shoal.cli.ingress.upgrade import print_upgrade_hint, upgrade_traefik
from shoal.cli.subcommands import add_command, add_subcommands, set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.deploy_checks.dns_advice import await_address_checks
from shoal.common.deploy_checks.ingress_switch import switch_on
from shoal.model.api.routes.shoal_routes import INGRESS_DISABLE, INGRESS_STATUS
from shoal.model.errors import Unavailable
from shoal.model.ingress.api import IngressSpec, IngressStatus
from shoal.model.ingress.recording import (
    Recording,
    check_not_combined,
    unused_flags,
)
from shoal.model.ingress.traefik_source import AUTO

_TEXT_FLAGS = (
    ("--email", "ADDRESS", "get certificates from Let's Encrypt, and accept its terms"),
    ("--acme-directory", "URL", "get certificates from this ACME server instead"),
    ("--dns-hook", "PROGRAM", "a program on the managers that sets TXT records for DNS-01"),
    ("--node-label", "KEY=VALUE", "run Traefik only on nodes with this label"),
    (
        "--traefik",
        "SOURCE",
        "auto (default), image, image:NAME, host, pypi or a path on the hosts",
    ),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    commands = add_subcommands(parser)
    on = add_command(commands, "on", "route ports 80 and 443 to services by domain")
    on.epilog = "Omitted settings are unchanged; an empty value removes a setting."
    on.argument_default = argparse.SUPPRESS
    for flag, metavar, text in _TEXT_FLAGS:
        on.add_argument(flag, metavar=metavar, type=str.strip, help=text)
    on.add_argument(
        "--floating-ip",
        metavar="ADDRESS",
        type=str.strip,
        help="a free IPv4 address of the nodes' LAN, which moves to another node if one fails",
    )
    on.add_argument("--acme-ca", metavar="FILE", help="trust this CA for --acme-directory")
    on.add_argument(
        "--traefik-arg",
        dest="traefik_arguments",
        metavar="NAME=VALUE",
        action="append",
        help="a flag of Traefik without its dashes, such as log.level=INFO; may be repeated",
    )
    on.add_argument(
        "--record-requests",
        choices=get_args(Recording),
        help="for `shoal logs --requests`; slow (default) means with a 5xx or over a second",
    )
    add_proxy_arguments(on)
    off = add_command(commands, "off", "free the ports; settings and certificates are kept")
    status = add_command(commands, "status", "show nodes, routes and their problems")
    add_json_argument(status)
    upgrade = add_command(
        commands, "upgrade", "replace Traefik with the version that Shoal comes with"
    )
    actions = {on: _on, off: _off, status: _status, upgrade: upgrade_traefik}
    for command, action in actions.items():
        set_action(command, action)
    add_commands(commands)


async def _on(client: Client, arguments: argparse.Namespace) -> int:
    given = {k: v for k, v in vars(arguments).items() if k in IngressSpec.__struct_fields__}
    if flags := given.get("traefik_arguments"):
        given["traefik_arguments"] = tuple(f"--{flag.lstrip('-')}" for flag in flags if flag)
    if given.get("traefik") == "":
        given["traefik"] = AUTO
    if file := given.get("acme_ca"):
        given["acme_ca"] = read_pem_files([file])
    before = await client.get(INGRESS_STATUS.path(), IngressStatus)
    if given.get("record_requests"):  # the manager cannot tell a repeated value from a kept one
        check_not_combined(given.get("traefik_arguments", ()), before.spec.traefik_arguments)
    label = given.get("node_label", before.spec.node_label)
    address = await floating_ip.address_to_set(
        client, vars(arguments).get("floating_ip"), label
    )
    if address == "":
        await floating_ip.set_floating_ip(client, "")
    cluster = RemoteCluster(client)
    spec = with_proxies(msgspec.structs.replace(before.spec, **given), arguments)
    spec = msgspec.structs.replace(spec, credentials=await credentials_for_traefik(spec, say))
    hint = RUN_AGAIN if address else cluster.follower.hint
    with on_interrupt(hint), reminding("Still waiting for Traefik to start"):
        status = await switch_on(cluster, spec)
    if address:
        await write_rest(
            lambda: floating_ip.set_floating_ip(client, address),
            "The ingress is on, but the floating IP may not be set",
        )
    status = await await_address_checks(cluster, status)
    # Read last, because the holder can change while nodes start.
    if address or not before.on:
        floating = await floating_ip.await_holder(client)
    else:
        floating = await cluster.follower.ask(floating_ip.floating_status, client)
    _print(status)
    floating_ip.print_floating_ip(floating)
    return 0


async def _off(client: Client, _: argparse.Namespace) -> int:
    before = await client.get(INGRESS_STATUS.path(), IngressStatus)
    _print(await client.call("DELETE", INGRESS_DISABLE.path(), IngressStatus))
    floating_ip.print_floating_ip(await floating_ip.floating_status(client))
    if before.routes:
        print("These routes are now offline; run `shoal ingress on` to restore them:\n")
        print_table(("ROUTE", "SERVICE"), [(r.url, r.service) for r in before.routes])
    return 0


async def _status(client: Client, arguments: argparse.Namespace) -> int:
    floating = await floating_ip.floating_status(client)
    try:
        status = await client.get(INGRESS_STATUS.path(), IngressStatus)
    except Unavailable:
        if not arguments.json:  # the holder is known without a quorum
            floating_ip.print_floating_ip(floating)
        raise
    if arguments.json:
        fields = {**msgspec.to_builtins(status), "FloatingIPStatus": floating}
        print_json(fields)
    else:
        _print(status)
        floating_ip.print_floating_ip(floating)
    return 0


def _print(status: IngressStatus) -> None:
    if not status.on:
        print("The ingress is off.")
        return
    print("The ingress is on.")
    for flag, _, _ in _TEXT_FLAGS:
        if value := getattr(status.spec, flag[2:].replace("-", "_")):
            print(f"  {flag} {value}")
    if status.spec.record_requests:
        print(f"  --record-requests {status.spec.record_requests}")
    unused = unused_flags(status.spec.traefik_arguments)
    for argument in status.spec.traefik_arguments:
        note = " (only means --record-requests all)" if argument in unused else ""
        print(f"  --traefik-arg {argument[2:]}{note}")
    print_proxies(status)
    print()
    hosts = [
        (host.name, ", ".join(host.public_addresses) or host.address, host.state, host.message)
        for host in status.hosts
    ]
    print_table(("NODE", "ADDRESS", "STATE", "NOTE"), hosts)
    print()
    if status.routes:
        routes = [
            (
                r.url,
                r.service,
                f"redirects to {r.redirects_to}" if r.redirects_to else str(r.tasks),
            )
            for r in status.routes
        ]
        print_table(("ROUTE", "SERVICE", "TASKS"), routes)
    else:
        print("No routes yet. Use `shoal deploy --domain app.example.com` or x-shoal-domain.")
    for problem in status.problems:
        print(f"service {problem.service}: {problem.message}")
    print_upgrade_hint(status)
