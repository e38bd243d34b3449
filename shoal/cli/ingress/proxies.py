"""The flags of `shoal ingress on` for load balancers, CDNs and tunnels."""

import argparse
from typing import Any

from msgspec.structs import asdict

from shoal.model.ingress.api import IngressRequest, IngressSpec, IngressStatus
from shoal.model.ingress.delivery import HEALTH_PATH
from shoal.model.ingress.front_proxies import PROXY_PROTOCOL, TRUSTED_PROXY

_FLAGS = (
    (TRUSTED_PROXY, "trusted_proxies", "X-Forwarded headers of this HTTP proxy, CDN or tunnel"),
    (PROXY_PROTOCOL, "proxy_protocol", "PROXY protocol header of this TCP load balancer"),
)


def add_proxy_arguments(parser: argparse.ArgumentParser) -> None:
    for flag, name, what in _FLAGS:
        parser.add_argument(
            flag,
            dest=name,
            metavar="CIDR",
            action="append",
            help=f"believe the {what}; may be repeated, and replaces the earlier list",
        )


def with_proxies(spec: IngressSpec, arguments: argparse.Namespace) -> IngressRequest:
    """Add the given flags to the settings. Commas and white space also separate ranges."""
    lists: dict[str, Any] = {}
    for _, name, _ in _FLAGS:
        if (given := getattr(arguments, name, None)) is not None:
            lists[name] = tuple(" ".join(given).replace(",", " ").split())
    return IngressRequest(**asdict(spec), **lists)


def print_proxies(status: IngressStatus) -> None:
    for flag, name, _ in _FLAGS:
        if ranges := getattr(status.proxies, name):
            print(f"  {flag} {','.join(ranges)}")
    if status.proxies.has_proxies:
        print(f"Health check for load balancers: http://NODE_IP{HEALTH_PATH}")
    for warning in status.proxies.warnings:
        print(f"Warning: {warning}.")
