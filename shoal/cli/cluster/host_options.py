"""The flags that `cluster create` and `node add` share, and their values for each host."""

import argparse
from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from shoal.cli.client.endpoint import ssh_endpoint
from shoal.cli.client.ssh_keys import add_key_argument
from shoal.cli.cluster.installation.checks import CHECKS
from shoal.cli.cluster.installation.installer import add_package_arguments
from shoal.cli.cluster.progress import add_progress_argument
from shoal.model.api.mesh import MeshHostOptions
from shoal.model.errors import InvalidArgument
from shoal.model.mesh import DEFAULT_MESH_PORT
from shoal.model.validate.mesh import MAX_ENDPOINTS, canonical_endpoint, canonical_options


def add_destinations_argument(parser: argparse.ArgumentParser, nargs: str = "+") -> None:
    parser.add_argument(
        "hosts",
        nargs=nargs,
        metavar="HOST",
        type=str.strip,
        help="[USER@]HOST[:PORT] or an alias of ~/.ssh/config; root, or a user with sudo",
    )
    add_key_argument(parser)


def add_endpoint_argument(parser: argparse.ArgumentParser, remark: str) -> None:
    parser.add_argument(
        "--endpoint",
        dest="endpoints",
        action="append",
        default=[],
        metavar="[HOST=]NAME[:PORT]",
        help=f"a DNS name or IP address at which others reach the host's mesh port; {remark}",
    )


def add_host_arguments(parser: argparse.ArgumentParser, nargs: str = "+") -> None:
    add_destinations_argument(parser, nargs)
    add_endpoint_argument(parser, "can be repeated")
    parser.add_argument(
        "--mesh-port",
        dest="mesh_ports",
        action="append",
        default=[],
        metavar="[HOST=]PORT",
        help=f"the mesh's UDP port on one host, or on all (default: {DEFAULT_MESH_PORT})",
    )
    parser.add_argument(
        "--skip-check",
        dest="skipped_checks",
        action="append",
        default=[],
        type=str.lower,
        choices=CHECKS,
        help="continue although this check fails; can be repeated",
    )
    add_package_arguments(parser)
    add_progress_argument(parser)


def options_of_hosts(
    arguments: argparse.Namespace, no_relay: Iterable[str]
) -> dict[str, MeshHostOptions]:
    """Return each destination's options. Raise InvalidArgument before any host is contacted."""
    hosts: list[str] = arguments.hosts
    for index, host in enumerate(hosts):
        if ssh_endpoint(host) in map(ssh_endpoint, hosts[:index]):
            raise InvalidArgument(f"{host} is named twice")
    ports = dict.fromkeys(hosts, DEFAULT_MESH_PORT)
    given = _assignments("--mesh-port", arguments.mesh_ports, hosts)
    for named, text in sorted(given, key=lambda pair: bool(pair[0])):
        if not (text.isascii() and text.isdecimal() and len(text) <= 5):
            raise InvalidArgument(f"--mesh-port: {text!r} is not a number from 1 to 65535")
        ports |= dict.fromkeys([named] if named else hosts, int(text))
    endpoints = endpoints_of_hosts(arguments)
    excluded = {find_host("--no-relay", name, hosts) for name in no_relay}
    return {
        host: canonical_options(
            MeshHostOptions(
                port=ports[host],
                allows_relay=host not in excluded,
                given_endpoints=endpoints[host],
            )
        )
        for host in hosts
    }


def endpoints_of_hosts(arguments: argparse.Namespace) -> dict[str, tuple[str, ...]]:
    """Return the values of `--endpoint` for each destination."""
    hosts: list[str] = arguments.hosts
    endpoints: dict[str, list[str]] = {host: [] for host in hosts}
    for named, text in _assignments("--endpoint", arguments.endpoints, hosts):
        if not named and len(hosts) > 1:
            raise InvalidArgument(
                f"--endpoint must say which host it is for, such as {hosts[0]}={text}"
            )
        endpoints[named or hosts[0]].append(text)
    return {host: tuple(given) for host, given in endpoints.items()}


def with_ssh_address(options: MeshHostOptions, address: str) -> MeshHostOptions:
    """Add the address that ssh used as an endpoint, unless it is loopback or link-local."""
    try:
        endpoint = canonical_endpoint(address, options.port)
    except InvalidArgument:
        return options
    if endpoint.startswith("localhost:"):
        return options
    if endpoint in options.given_endpoints:
        return options
    kept = options.given_endpoints[: MAX_ENDPOINTS - 1]
    return replace(options, given_endpoints=(*kept, endpoint))


def find_host(flag: str, name: str, hosts: Sequence[str]) -> str:
    """Return the destination that a flag names, with or without its user and port.

    >>> find_host("--manager", "B", ["root@a", "pi@b:2222"])
    'pi@b:2222'
    """
    name = name.strip()
    if name in hosts:
        return name
    found = [
        host for host in hosts if ssh_endpoint(host).host.lower() == name.lower().strip("[]")
    ]
    if len(found) != 1:
        raise InvalidArgument(f"{flag}: {name!r} must be one of the hosts: {', '.join(hosts)}")
    return found[0]


def _assignments(
    flag: str, values: Iterable[str], hosts: Sequence[str]
) -> Iterator[tuple[str, str]]:
    """Split each `[HOST=]VALUE`. The host is empty if it is left out."""
    for value in values:
        name, equals, text = value.rpartition("=")
        yield find_host(flag, name, hosts) if equals else "", text.strip()
