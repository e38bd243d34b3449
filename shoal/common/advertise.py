"""The addresses that a host chose with `docker swarm init` or `join`, kept on disk.

`--advertise-addr`, `--data-path-addr` and `--listen-addr` may name another address or port than
the host's configuration. From then on every program of the host uses the chosen ones, until the
host leaves the cluster. If the host no longer has its advertised address when it starts,
because DHCP or an administrator changed it, the new address is used instead
(`replace_lost_address`).
"""

import fcntl
import ipaddress
import socket
import struct
import subprocess
from collections.abc import Sequence
from functools import lru_cache
from pathlib import Path

import msgspec
import structlog

from shoal.common.config import HostConfig
from shoal.common.join_wire import DEFAULT_MANAGER_PORT, split_address
from shoal.common.swarm_ports import BESIDE_SWARM, USUAL, beside_swarm, is_swarm_here
from shoal.common.synced_files import replace_synced
from shoal.model.errors import InvalidArgument, Unavailable

_log = structlog.get_logger(__name__)

_FILE = "advertise.json"
DEFAULT_LISTEN = "0.0.0.0:2377"
"""Docker's clients send this if the user gave no `--listen-addr`: all addresses, own port."""
_LAST_PORT = 65535
_ADDRESS_FIELDS = ("address", "data_path_address", "listen_address")
_ZERO_ADDRESS_ERRORS = {
    "AdvertiseAddr": "advertise address must be a non-zero IP address",
    "DataPathAddr": "data path address must be a non-zero IP",
}
_CONTAINER_INTERFACES = ("docker", "br-", "veth", "virbr", "podman", "cni", "lxc")


class Advertised(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses chosen at init or join, as stored in `advertise.json`.

    An empty text or 0 means: use the host's configuration. `interface` is the network interface
    that has `address`. `beside_swarm`: the ports of `swarm_ports` replace the default ones.
    """

    address: str = ""
    interface: str = ""
    data_path_address: str = ""
    port: int = 0
    listen_address: str = ""
    beside_swarm: bool = False


class RequestedAddresses(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses in a request to init or join.

    `manager` is the address of the manager to join; empty for init.
    """

    listen: str = ""
    advertise: str = ""
    data_path: str = ""
    manager: str = ""


def with_advertised_addresses(config: HostConfig) -> HostConfig:
    """Return the host's configuration with the addresses chosen at init or join."""
    chosen = load_choice(config)
    return config if chosen is None else _merge(config, chosen)


def is_beside_swarm(config: HostConfig) -> bool:
    """Whether init or join has chosen other ports because of a Docker Swarm."""
    chosen = load_choice(config)
    return chosen is not None and chosen.beside_swarm


def follow_agent_port(config: HostConfig, port: int) -> HostConfig:
    """Take the ports of a cluster whose agents have this one (0: unknown), or refuse it."""
    if config.agent_port == USUAL.agent_port:
        if port == BESIDE_SWARM.agent_port:
            chosen = load_choice(config) or Advertised()
            _save(config, msgspec.structs.replace(chosen, beside_swarm=True))
        elif is_beside_swarm(config):
            raise Unavailable(
                f"a Docker Swarm has port {USUAL.agent_port}/tcp here, and the cluster was not"
                " founded beside one: run `docker swarm init` for Shoal on a host of the Swarm,"
                " or join when this host has left the Swarm"
            )
    return with_advertised_addresses(config)


def load_choice(config: HostConfig) -> Advertised | None:
    path = _file_path(config)
    try:
        file = path.stat()
        return _read_cached(path, file.st_ino, file.st_mtime_ns)
    except FileNotFoundError:
        return None


@lru_cache(maxsize=1)
def _read_cached(path: Path, _inode: int, _written: int) -> Advertised:
    """Read the file once per version of it, because every API request needs it."""
    return msgspec.json.decode(path.read_bytes(), type=Advertised)


def _merge(config: HostConfig, chosen: Advertised) -> HostConfig:
    config = beside_swarm(config) if chosen.beside_swarm else config
    port = chosen.port or config.port
    return msgspec.structs.replace(
        config,
        address=chosen.address or config.address,
        data_path_address=chosen.data_path_address or config.data_path_address,
        listen_address=chosen.listen_address or config.listen_address,
        port=port,
        join_port=port + 1 if chosen.port else config.join_port,
    )


class Interface(msgspec.Struct, frozen=True):
    """A network interface that is up, and those of its addresses that other hosts can reach."""

    name: str
    addresses: tuple[str, ...]


def choose_addresses(config: HostConfig, wanted: RequestedAddresses) -> HostConfig:
    """Check and save the requested addresses; return the configuration with them.

    If neither the request nor the configuration names an address, the host takes the one that
    it uses to reach the manager, or its only one. Several addresses are an error, as in Swarm.

    Raises:
        InvalidArgument: an address is not this host's, or a port is not free for managers.
    """
    chosen = _check_request(config, wanted)
    _save(config, chosen)
    return _merge(config, chosen)


def _save(config: HostConfig, chosen: Advertised) -> None:
    replace_synced(_file_path(config), msgspec.json.encode(chosen), 0o644)


def replace_lost_address(config: HostConfig) -> None:
    """Replace the advertised address if this host no longer has it.

    The new one is the configured address, else that of the same interface, else the host's only
    address. Called once, when the host starts; agent and manager then report the new address to
    the cluster.
    """
    try:
        chosen = msgspec.json.decode(_file_path(config).read_bytes(), type=Advertised)
    except FileNotFoundError:
        return
    if not chosen.address or _is_own_address(chosen.address):
        return
    found = list_interfaces(config.instance)
    address = replacement_address(config, chosen, found)
    if not address:
        _log.error(
            "advertised address is lost, and no replacement was found", address=chosen.address
        )
        return
    _log.warning("advertised address replaced", before=chosen.address, now=address)
    moved = {
        name: address for name in _ADDRESS_FIELDS if getattr(chosen, name) == chosen.address
    }
    interface = _interface_with(address, found)
    _save(config, msgspec.structs.replace(chosen, interface=interface, **moved))


def replacement_address(
    config: HostConfig, lost: Advertised, found: Sequence[Interface]
) -> str:
    """Return this host's new address; "" if it has several and none is the obvious choice."""
    if not config.address_guessed and _is_own_address(config.address):
        return config.address
    same = [each for each in found if each.name == lost.interface]
    try:
        return only_address(same or found)
    except InvalidArgument as error:
        _log.info("no replacement for the advertised address", reason=str(error))
        return ""


def _interface_with(address: str, found: Sequence[Interface]) -> str:
    return next((each.name for each in found if address in each.addresses), "")


def _is_own_address(address: str) -> bool:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError:
        return False
    return True


def _check_request(config: HostConfig, wanted: RequestedAddresses) -> Advertised:
    has_swarm = is_swarm_here()
    config = beside_swarm(config) if has_swarm else config
    listen, port = _parse_listen_address(config, wanted.listen)
    advertise = wanted.advertise or listen
    if not advertise and config.address_guessed:
        advertise = (
            _address_towards(wanted.manager)
            if wanted.manager
            else only_address(list_interfaces(config.instance))
        )
    address = _parse_own_address(advertise, "AdvertiseAddr", port or config.port)
    if listen not in ("", address):
        raise InvalidArgument(
            f"ListenAddr: a manager listens where it is advertised ({address}) or on all "
            f"addresses (0.0.0.0), not on {listen} alone",
            field="ListenAddr",
        )
    return Advertised(
        address=address,
        interface=_interface_with(address, list_interfaces(config.instance)) if address else "",
        data_path_address=_parse_own_address(wanted.data_path, "DataPathAddr", 0),
        port=port,
        listen_address=listen,
        beside_swarm=has_swarm,
    )


def _parse_listen_address(config: HostConfig, text: str) -> tuple[str, int]:
    """Return the address ("" for all) and the port (0 for the host's own) of `ListenAddr`.

    Every client sends Docker's default port, so that one means the host's own port too.
    """
    host, port = split_address(text or DEFAULT_LISTEN, DEFAULT_MANAGER_PORT, "ListenAddr")
    if port in (DEFAULT_MANAGER_PORT, config.port):
        port = 0
    taken = {config.etcd_port: "etcd_port", config.agent_port: "agent_port"}
    for number in (port, port + 1) if port else ():
        if number in taken or number > _LAST_PORT:
            raise InvalidArgument(
                f"ListenAddr: port {port} and the next one, for joining hosts, must be free: "
                f"{number} is "
                + (f"the host's {taken[number]}" if number in taken else "none"),
                field="ListenAddr",
            )
    return "" if host in ("0.0.0.0", "::") else _parse_own_address(host, "ListenAddr", 0), port  # noqa: S104


def forget_addresses(config: HostConfig) -> None:
    """Delete the chosen addresses, because the host has left its cluster."""
    _file_path(config).unlink(missing_ok=True)


def only_address(found: Sequence[Interface]) -> str:
    """Return the host's only address.

    Raises:
        InvalidArgument: there is none or more than one; the messages are Swarm's.
    """
    for each in found:
        if len(each.addresses) > 1:
            raise InvalidArgument(
                f"could not choose an IP address to advertise since this system has multiple "
                f"addresses on interface {each.name} ({each.addresses[0]} and "
                f"{each.addresses[1]})",
                field="AdvertiseAddr",
            )
    if len(found) > 1:
        one, other = found[:2]
        raise InvalidArgument(
            f"could not choose an IP address to advertise since this system has multiple "
            f"addresses on different interfaces ({one.addresses[0]} on {one.name} and "
            f"{other.addresses[0]} on {other.name})",
            field="AdvertiseAddr",
        )
    if not found:
        raise InvalidArgument(
            "could not find the system's IP address",
            field="AdvertiseAddr",
        )
    return found[0].addresses[0]


def list_interfaces(instance: str) -> list[Interface]:
    """Return the interfaces of this host that are up and lead to other hosts."""
    listed = subprocess.run(
        ["ip", "-json", "address", "show", "up", "scope", "global"],
        capture_output=True,
        check=True,
    ).stdout
    return parse_interfaces(listed, instance)


def parse_interfaces(listed: bytes, instance: str) -> list[Interface]:
    """Parse the output of `ip -json`; IPv6 addresses count only where there is no IPv4 one.

    Bridges and veth pairs of containers, Shoal's and other engines', are left out: they lead to
    this host only.
    """
    found = []
    for link in msgspec.json.decode(listed or b"[]"):
        name = link.get("ifname", "")
        if not name or name.startswith((instance, *_CONTAINER_INTERFACES)):
            continue
        addresses = [
            (info["family"], info["local"])
            for info in link["addr_info"]
            if "local" in info and not info.get("deprecated") and not info.get("temporary")
        ]
        best = [a for f, a in addresses if f == "inet"] or [a for _, a in addresses]
        if best:
            found.append(Interface(name, tuple(best)))
    return found


def _address_towards(manager: str) -> str:
    """Return the address from which this host reaches a manager; no packet is sent."""
    host, port = split_address(manager, DEFAULT_MANAGER_PORT)
    try:
        family, _, _, _, socket_address = socket.getaddrinfo(
            host, port, type=socket.SOCK_DGRAM
        )[0]
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(socket_address)
            return str(probe.getsockname()[0])
    except OSError as error:
        raise InvalidArgument(
            f"RemoteAddrs: there is no way from this host to {manager}: {error.strerror}",
            field="RemoteAddrs",
        ) from error


def _file_path(config: HostConfig) -> Path:
    return Path(config.state) / _FILE


def _parse_own_address(text: str, field: str, port: int) -> str:
    """Return this host's address for `address`, `address:port` or an interface name."""
    if not text:
        return ""
    is_zero = text.startswith("0.0.0.0") or text.strip("[]") == "::"  # noqa: S104
    if is_zero and field in _ZERO_ADDRESS_ERRORS:
        raise InvalidArgument(_ZERO_ADDRESS_ERRORS[field], field=field)
    address = _remove_port(text, field, port)
    try:
        ipaddress.ip_address(address)
    except ValueError:
        address = _address_of_interface(address, field)
    if not _is_own_address(address):
        raise InvalidArgument(f"{field}: {address} is not an address of this host", field=field)
    return address


def _remove_port(text: str, field: str, port: int) -> str:
    try:
        return str(ipaddress.ip_address(text.strip("[]")))
    except ValueError:
        host, colon, number = text.rpartition(":")
    if not colon:
        return text
    if number != str(port):
        raise InvalidArgument(
            f"{field}: this host serves on port {port}, not on {number}; another one is given "
            f"by --listen-addr 0.0.0.0:{number}, or by the host's setting (`port`)",
            field=field,
        )
    return host.strip("[]")


def _address_of_interface(name: str, field: str) -> str:

    request = struct.pack("256s", name.encode()[:15])
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            answer = fcntl.ioctl(probe.fileno(), 0x8915, request)  # SIOCGIFADDR
    except OSError as error:
        raise InvalidArgument(
            f"{field}: {name} is neither an IP address nor an interface with one", field=field
        ) from error
    return socket.inet_ntoa(answer[20:24])
