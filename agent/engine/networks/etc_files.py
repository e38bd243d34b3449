"""The text of /etc/hosts and /etc/resolv.conf in containers. Pure."""

from collections.abc import Iterable

from agent.network.desired_state import RESOLVER
from shoal.model.container import HostConfig
from shoal.model.validate.container_settings import HOST_GATEWAY

_LOCALHOST = "127.0.0.1\tlocalhost\n"
_IPV6_NAMES = """::1\tlocalhost ip6-localhost ip6-loopback
fe00::\tip6-localnet
ff00::\tip6-mcastprefix
ff02::1\tip6-allnodes
ff02::2\tip6-allrouters
"""
_PUBLIC_SERVERS = ("8.8.8.8", "8.8.4.4")


def hosts(
    name: str,
    domain: str,
    addresses: Iterable[str],
    gateway: str,
    extra: Iterable[str],
    linked: Iterable[tuple[str, str]] = (),
    *,
    ipv6: bool = True,
) -> str:
    """Return /etc/hosts: localhost, `--add-host` entries, links, and the container itself.

    `addresses` are the container's own, on all its networks, IPv4 and IPv6. `ipv6` is false
    if not even its loopback interface has IPv6.
    """
    lines = _LOCALHOST + (_IPV6_NAMES if ipv6 else "")
    for entry in extra:
        host, target = extra_host(entry)
        lines += f"{gateway if target == HOST_GATEWAY else target}\t{host}\n"
    lines += "".join(f"{address}\t{names}\n" for address, names in linked)
    full = f"{name}.{domain}" if domain else name
    if "." in full:  # also reachable by the first part of its name
        full += " " + full.partition(".")[0]
    return lines + "".join(f"{address}\t{full}\n" for address in addresses)


def resolv_conf(
    inherited: str, host: HostConfig, *, own_network: bool, ipv6: bool = False
) -> str:
    """Return /etc/resolv.conf: the host's, overridden by the user's settings.

    From its own network namespace, a container cannot reach loopback or link-local name
    servers, nor IPv6 ones without an IPv6 default route (`ipv6`). If the host has no others,
    the container gets the same public servers as in Docker.
    """
    servers, search, options = _parse(inherited)
    if own_network:
        servers = [
            server
            for server in _reachable(servers)
            if ":" not in server or (ipv6 and not server.lower().startswith("fe80:"))
        ] or list(_PUBLIC_SERVERS)
    return _resolv_conf(
        list(host.dns) or servers,
        list(host.dns_search) or search,
        list(host.dns_options) or options,
    )


def resolv_conf_with_names(inherited: str, host: HostConfig) -> str:
    """Return /etc/resolv.conf for a network served by the agent's DNS server.

    That server forwards other queries to the user's name servers, or to the host's. `ndots:0`
    is set unless the user sets it, so that a name is first looked up as it is.
    """
    _, search, options = _parse(inherited)
    own = " ".join(host.dns_options).split()
    options = own or [o for o in options if not o.startswith("ndots:")]
    if not any(option.startswith("ndots:") for option in options):
        options.append("ndots:0")
    return _resolv_conf([RESOLVER], list(host.dns_search) or search, options)


def only_loopback_servers(text: str) -> bool:
    """Whether all name servers in the host's resolv.conf are loopback addresses."""
    servers, _, _ = _parse(text)
    return bool(servers) and not _reachable(servers)


def _reachable(servers: Iterable[str]) -> list[str]:
    return [server for server in servers if not server.startswith("127.") and server != "::1"]


def _parse(text: str) -> tuple[list[str], list[str], list[str]]:
    """Return name servers, search domains and options."""
    servers, search, options = [], [], []
    for line in text.splitlines():
        key, _, rest = " ".join(line.split()).partition(" ")
        if key == "nameserver":
            servers += rest.split()[:1]
        elif key in ("search", "domain"):
            search = rest.split()
        elif key == "options":
            options = rest.split()
    return servers, search, options


def _resolv_conf(servers: Iterable[str], search: list[str], options: list[str]) -> str:
    lines = [f"nameserver {server}" for server in servers]
    if any(search) and search != ["."]:
        lines.append("search " + " ".join(search))
    if any(options):
        lines.append("options " + " ".join(options))
    return "\n".join([*lines, ""])


def extra_host(entry: str) -> tuple[str, str]:
    """Return name and address of `--add-host`: `name:address` or `name=[address]`."""
    name, _, address = entry.partition("=" if "=" in entry else ":")
    return name, address.removeprefix("[").removesuffix("]")
