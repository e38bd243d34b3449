"""What a host is like before it is changed. One script reads it, with a bare system's tools."""

from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address

import msgspec
from msgspec import Struct

from shoal.cli.client.remote_host import RemoteHost
from shoal.common.clock import SystemClock
from shoal.common.error_text import printable
from shoal.model.api.host_problems import OF_DAEMON, HostProblem, crash_message

_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_SCRIPT = r"""
exec 2>/dev/null </dev/null
part() { printf '\n@@%s\n' "$1"; }
has() { command -v "$1" >/dev/null; }
part kernel; uname -s
part machine; uname -m
part architecture; dpkg --print-architecture
part hostname; uname -n
part os; (. /etc/os-release; printf '%s\n' "id=$ID" "version=$VERSION_ID" "name=$PRETTY_NAME")
part apt; has apt-get && echo yes
part systemd; [ -d /run/systemd/system ] && echo yes
part controllers; cat /sys/fs/cgroup/cgroup.controllers
part identity; cat /proc/sys/kernel/random/boot_id; readlink /proc/self/ns/net
part disk; df -Pk /var/lib/shoal || df -Pk /var/lib
part memory; sed -n 's/^MemTotal: *\([0-9]*\) kB/\1/p' /proc/meminfo
part version; shoal --version
# While the agent keeps crashing, the socket answers with an error.
part running; timeout 20 shoal dial-stdio ${1:+"$1"} && echo yes
part problems; grep -h '' "$(dirname "${1:-/run/shoal/docker.sock}")"/problems/*.json
part node; ls /var/lib/shoal/identity
part member; ls /var/lib/shoal/etcd/data
part swarm; ls /var/lib/docker/swarm/state.json
part addresses; ip -o addr show scope global
part listeners; ss -Hlntup
part settings; sed -n 's/^ *\([a-z_]*port\) *=.*/\1/p' /etc/shoal/host.toml
part nftables; nft -j list ruleset
part iptables; iptables -S
exit 0
"""


class HostFacts(Struct, frozen=True, kw_only=True):
    """A host's system, and the Shoal on it.

    Attributes:
        kernel: `Linux`.
        architecture: in Debian's words: `amd64`, `arm64`.
        os_id: `ID` of /etc/os-release, such as `debian`.
        os_version: `VERSION_ID`, such as `13` or `24.04`; empty on Debian testing.
        lacks_memory_controller: cgroup v2 has none, as on Raspberry Pi OS by default.
        identity: differs between hosts, also between clones of one image.
        clock_ahead: seconds by which its clock is ahead of this machine's.
        free_bytes: on the file system of /var/lib/shoal; None if unknown.
        memory_bytes: the size of its memory; None if unknown.
        shoal_version: of the `shoal` on root's PATH; empty if there is none.
        is_running: Shoal's agent accepts connections, and there is no `crash`.
        crash: the cause, if its agent or its manager keeps crashing.
        has_node_identity: its state directory has the certificate of a cluster's node.
        has_store: its state directory has a manager's copy of the store.
        is_in_docker_swarm: its Docker Engine is a node of a swarm.
        addresses: the IP addresses of its interfaces.
        settings: the port settings that its host.toml has.
        listings: the output of `ss` and of the firewalls' tools, by the script's part names.
    """

    hostname: str
    kernel: str = "Linux"
    architecture: str = ""
    os_id: str = ""
    os_version: str = ""
    os_name: str = ""
    has_apt: bool = False
    has_systemd: bool = False
    lacks_memory_controller: bool = False
    identity: str = ""
    clock_ahead: float = 0
    free_bytes: int | None = None
    memory_bytes: int | None = None
    shoal_version: str = ""
    is_running: bool = False
    crash: str = ""
    has_node_identity: bool = False
    has_store: bool = False
    is_in_docker_swarm: bool = False
    addresses: tuple[str, ...] = ()
    settings: tuple[str, ...] = ()
    listings: Mapping[str, str] = {}


async def read_facts(host: RemoteHost) -> HostFacts:
    """Read the facts. Nothing on the host is changed."""
    text = await host.run(("sh", "-c", _SCRIPT, "sh", host.endpoint.path), as_root=True)
    return parse_facts(text, await _clock_ahead(host))


def parse_facts(text: str, clock_ahead: float) -> HostFacts:
    sections = (section.partition("\n") for section in text.split("\n@@"))
    parts = {name: content.strip() for name, _, content in sections}

    def line(name: str) -> str:
        return printable(parts.get(name, ""))

    system = dict(row.partition("=")[::2] for row in parts.get("os", "").splitlines())
    disk = parts.get("disk", "").rpartition("\n")[2].split()[3:4]
    controllers = line("controllers").split()
    crash = _crash(parts.get("problems", ""))
    answers = line("running").endswith("yes") and "HTTP/1.1 503" not in line("running")
    return HostFacts(
        hostname=line("hostname"),
        kernel=line("kernel"),
        architecture=line("architecture")
        or _ARCHITECTURES.get(line("machine"), line("machine")),
        os_id=printable(system.get("id", "")),
        os_version=printable(system.get("version", "")),
        os_name=printable(system.get("name", "")),
        has_apt=bool(line("apt")),
        has_systemd=bool(line("systemd")),
        lacks_memory_controller=bool(controllers) and "memory" not in controllers,
        identity=line("identity"),
        clock_ahead=clock_ahead,
        free_bytes=int(disk[0]) << 10 if disk and disk[0].isdecimal() else None,
        memory_bytes=int(line("memory")) << 10 if line("memory").isdecimal() else None,
        shoal_version=line("version").removeprefix("shoal "),
        is_running=answers and not crash,
        crash=crash,
        has_node_identity=bool(line("node")),
        has_store=bool(line("member")),
        is_in_docker_swarm=bool(line("swarm")),
        addresses=_addresses(parts.get("addresses", "")),
        settings=tuple(parts.get("settings", "").split()),
        listings={name: parts.get(name, "") for name in ("listeners", "nftables", "iptables")},
    )


def _crash(problems: str) -> str:
    for row in problems.splitlines():
        with suppress(msgspec.DecodeError):  # a later version's
            problem = msgspec.json.decode(row, type=HostProblem)
            if problem.id in (f"{OF_DAEMON}agent", f"{OF_DAEMON}manager"):
                return printable(crash_message(problem))
    return ""


def _addresses(listing: str) -> tuple[str, ...]:
    found = []
    for row in listing.splitlines():
        with suppress(IndexError, ValueError):
            found.append(str(ip_address(row.split()[3].partition("/")[0])))
    return tuple(found)


def proven_difference(remote: float, asked_at: float) -> float:
    """Return how far a clock that has just been read is ahead; a slow link adds nothing."""
    return max(remote - SystemClock().now().timestamp(), 0) + min(remote + 1 - asked_at, 0)


async def _clock_ahead(host: RemoteHost) -> float:
    asked_at = SystemClock().now().timestamp()
    answer = (await host.run(("date", "+%s"))).strip()
    return proven_difference(int(answer), asked_at) if answer.isdecimal() else 0
