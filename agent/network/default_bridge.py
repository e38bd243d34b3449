"""The subnet of the default network `bridge`: chosen at the host's first start, and stored.

It is 172.29.0.0/16, one of the last that a Docker daemon on the same host would choose, unless
this host already has a route there. It never changes, because containers keep their addresses.
"""

import contextlib
from collections.abc import Iterable
from ipaddress import ip_network
from pathlib import Path

from agent.network.host_routes import read_host_routes
from agent.network.link_plan import kernel_names
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink.channel import Channel
from shoal.common.cluster.vital_files import parse_bridge_subnet
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.checked_reads import DamagedFile, read_checked
from shoal.common.linux.synced_files import replace_file
from shoal.model.formats.addresses import AnyNetwork
from shoal.model.subnet_conflicts import find_avoiding_routes

DEFAULT_SUBNET = "172.29.0.0/16"
_ALTERNATIVES = (*(f"172.{number}.0.0/16" for number in range(28, 16, -1)), "192.168.240.0/20")
_FILE = "bridge-subnet"


def load_or_choose(state: Path, prefix: str, *, fresh: bool, run: Path | None = None) -> str:
    """Load or choose the subnet of `bridge`; only `fresh` hosts check for overlap."""
    file = state / _FILE
    try:
        return read_checked(file, parse_bridge_subnet)
    except FileNotFoundError:
        chosen = choose_subnet(_reachable_subnets(prefix)) if fresh else DEFAULT_SUBNET
    except DamagedFile as damage:
        chosen = choose_subnet(_reachable_subnets(prefix))
        effect = (
            f"The network `bridge` now has the subnet {chosen}. Restart running containers"
            " whose IP address is outside of it."
        )
        if not DamagedFiles(state, run or state).set_aside(damage, effect):
            return chosen
    state.mkdir(parents=True, exist_ok=True)
    replace_file(file, f"{chosen}\n".encode(), 0o644)
    return chosen


def choose_subnet(routes: Iterable[str]) -> str:
    """Return the default subnet, or the first alternative that overlaps no route."""

    def find(routed: Iterable[AnyNetwork]) -> str | None:
        taken = [subnet for subnet in routed if subnet.version == 4]
        clear = (
            s
            for s in (DEFAULT_SUBNET, *_ALTERNATIVES)
            if not any(ip_network(s).overlaps(e) for e in taken)
        )
        return next(clear, None)

    return find_avoiding_routes(map(ip_network, routes), find) or DEFAULT_SUBNET


def _reachable_subnets(prefix: str) -> tuple[str, ...]:
    with contextlib.closing(Channel()) as channel:
        links = {link.name: link for link in map(rt.parse_link, channel.dump(*rt.LINKS))}
        return read_host_routes(channel, kernel_names(prefix), links).others
