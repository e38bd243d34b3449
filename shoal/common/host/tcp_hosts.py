"""The settings `hosts` and `tls...`: the Engine API over TCP, configured as in dockerd. Pure.

Client certificates are required, because API access is root access on every node.
"""

import re
from collections.abc import Mapping, Sequence

from msgspec import Struct

from shoal.model.errors import InvalidArgument

DEFAULT_PORT = 2376

_HOST = re.compile(r"tcp://(?:\[([0-9A-Fa-f:.%\w]+)\]|([A-Za-z0-9_.-]+))(?::([0-9]{1,5}))?/?")


class TcpHost(Struct, frozen=True):
    """An address and a port to listen on."""

    address: str
    port: int


def parse_host(text: str) -> TcpHost:
    """Parse an entry of `hosts`; InvalidArgument unless it is `tcp://ADDRESS[:PORT]`."""
    found = _HOST.fullmatch(text.strip())
    if found is None:
        hint = "tcp://ADDRESS:PORT, such as tcp://0.0.0.0:2376 for all addresses"
        if text.strip().startswith(("unix:", "fd:", "/")):
            hint += "; the unix socket is always enabled and needs no entry"
        raise InvalidArgument(f"hosts: {text!r} is not {hint}", field="hosts")
    port = int(found[3] or DEFAULT_PORT)
    if not 0 < port < 65536:
        raise InvalidArgument(f"hosts: {port} is not a port from 1 to 65535", field="hosts")
    return TcpHost(found[1] or found[2], port)


def parse_metrics_address(text: str) -> TcpHost:
    """Parse `ADDRESS:PORT`, as dockerd's `metrics-addr`; `:PORT` means all IPv4 addresses."""
    text = text.strip()
    found = _HOST.fullmatch(f"tcp://0.0.0.0{text}" if text.startswith(":") else f"tcp://{text}")
    if found is None or not 0 < int(found[3] or 0) < 65536:
        raise InvalidArgument(
            f"metrics_address {text!r} is not ADDRESS:PORT, such as 0.0.0.0:9323",
            field="metrics_address",
        )
    return TcpHost(found[1] or found[2], int(found[3]))


def check_hosts(hosts: Sequence[str], files: Mapping[str, str], *, verify: bool) -> None:
    """Refuse settings that would give access without a client certificate.

    `files` maps setting names to the paths of the TLS files.
    """
    for host in hosts:
        parse_host(host)
    if not verify:
        raise InvalidArgument(
            "tlsverify = false would give anyone who can reach the port root on all nodes"
            " of the cluster: remove it, and give clients certificates",
            field="tlsverify",
        )
    given = [name for name, path in files.items() if path]
    if hosts and len(given) < len(files):
        missing = [name for name in files if name not in given]
        raise InvalidArgument(
            f"hosts: {hosts[0]} needs {', '.join(missing)} too: without certificates, anyone"
            " who can reach the port would be root on all nodes of the cluster",
            field=missing[0],
        )
    if given and not hosts:
        raise InvalidArgument(
            f"{given[0]} has no effect without hosts, such as hosts ="
            f' ["tcp://0.0.0.0:{DEFAULT_PORT}"]',
            field=given[0],
        )
