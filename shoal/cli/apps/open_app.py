"""`shoal open`: prints the URL of an app, and opens it in a browser."""

import argparse
import re
import sys
from collections.abc import Iterator, Mapping, Sequence

from shoal.cli.apps.app_selection import add_app_argument
from shoal.cli.apps.targets import find_target, qualified_name, target_name
from shoal.cli.browser import open_in_browser
from shoal.cli.client.api import Client
from shoal.cli.subcommands import set_action
from shoal.common.error_text import printable
from shoal.model.api.apps.status import ServiceStatus
from shoal.model.defaults import protocol_of
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.ingress.port_readiness import NON_HTTP_PORTS
from shoal.model.programs.catalogue import own_ports
from shoal.model.spec.service import EndpointSpec

_PUBLIC_PORT = re.compile(r"(\S+):(\d+)/tcp")
"""A port that is published on one IP address has ` on HOST` after it, and does not match."""
_NOT_HTTP = NON_HTTP_PORTS | {port.number for _, port in own_ports() if not port.is_http}
_HTTPS = frozenset({443, 8443})


class _Service(SwarmJSON, frozen=True, kw_only=True):
    """Of the service's `Endpoint`, only the ports are read."""

    endpoint: EndpointSpec = EndpointSpec()


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "target",
        nargs="?",
        type=target_name,
        metavar="APP[/SERVICE]",
        help="default: the selected app",
    )
    parser.add_argument("--no-open", action="store_true", help="only print the URL")
    add_app_argument(parser)
    set_action(parser, _open)


async def _open(client: Client, arguments: argparse.Namespace) -> int:
    name = await qualified_name(client, arguments, arguments.target)
    services = (await find_target(client, name)).services
    url = next(urls_of(services, await _container_ports(client, services)), None)
    if url is None:
        raise FailedPrecondition(
            f"{name} has no URL: it has no domain that the ingress serves, and publishes no web"
            " port. Add a domain with `shoal domain add DOMAIN`"
        )
    if busy := next((service for service in services if service.activity), None):
        print(printable(f"{name} is not available: {busy.message}"), file=sys.stderr)
    elif all(service.state == "stopped" for service in services):
        print(f"{name} is stopped: start it with `shoal app start {name}`", file=sys.stderr)
    print(printable(url), flush=True)
    if not arguments.no_open:
        open_in_browser(url)
    return 0


async def _container_ports(client: Client, services: Sequence[ServiceStatus]) -> dict[int, int]:
    """Return the container's port behind each of these services' published TCP ports."""
    found: dict[int, int] = {}
    for service in services:
        if any(map(_PUBLIC_PORT.fullmatch, service.ports)):
            ports = (await client.get(f"/services/{service.id}", _Service)).endpoint.ports
            found |= {p.published_port: p.target_port for p in ports if protocol_of(p) == "tcp"}
    return found


def urls_of(
    services: Sequence[ServiceStatus], container_ports: Mapping[int, int]
) -> Iterator[str]:
    """Yield the URLs that a browser can open, the likeliest start page first.

    A published port is judged by the container's port, or by its own number if that is unknown.
    """
    urls = (url for service in services for url in service.urls if "*" not in url)
    yield from sorted(urls, key=lambda url: (url.rstrip("/").count("/"), url.count(".")))
    for port in (port for service in services for port in service.ports):
        if (match := _PUBLIC_PORT.fullmatch(port)) is None:
            continue
        published = int(match[2])
        target = container_ports.get(published, published)
        if target not in _NOT_HTTP:
            has_tls = target in _HTTPS or (published in _HTTPS and target != 80)
            yield f"{'https' if has_tls else 'http'}://{match[1]}:{published}"
