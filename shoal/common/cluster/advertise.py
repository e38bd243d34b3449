"""The addresses chosen with `docker swarm init` or `join`, stored on disk.

`--advertise-addr`, `--data-path-addr` and `--listen-addr` may name another address or port than
the host's configuration. From then on every program of the host uses the chosen ones, until the
host leaves the cluster. `shoal.supervisor.address_watch` handles an address that is missing
when the host starts.
"""

import ipaddress
from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path

import msgspec

from shoal.common.cluster.host_addresses import (
    address_of_interface,
    address_towards,
    addresses_by_interface,
    is_own_address,
    list_interfaces,
    only_address,
)
from shoal.common.cluster.join_wire import DEFAULT_MANAGER_PORT, split_address
from shoal.common.host.config import HostConfig
from shoal.common.host.mesh_file import mesh_device
from shoal.common.host.swarm_ports import BESIDE_SWARM, USUAL, beside_swarm, is_swarm_here
from shoal.common.linux.checked_reads import DamagedFile, delete_damaged, read_json, spare_of
from shoal.common.linux.synced_files import replace_file
from shoal.model.errors import InvalidArgument, Unavailable

_FILE = "advertise.json"
DEFAULT_LISTEN = "0.0.0.0:2377"
"""Docker clients' default `--listen-addr`, taken as all addresses and the configured port."""
_LAST_PORT = 65535
_ZERO_ADDRESS_ERRORS = {
    "AdvertiseAddr": "advertise address must be a non-zero IP address",
    "DataPathAddr": "data path address must be a non-zero IP",
}


class Advertised(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses chosen at init or join, as stored in `advertise.json`.

    An empty string or 0 means: use the host's configuration.

    Attributes:
        local_address: the host's own address, if `address` is a public one behind 1:1 NAT.
        interface: the network interface that has the host's own address.
        other_addresses: the interface's other addresses, which are never used as a replacement.
        configured: the `address` setting at the time of the choice.
        beside_swarm: use the alternative ports in `swarm_ports`, to coexist with a Docker
            Swarm.
    """

    address: str = ""
    interface: str = ""
    data_path_address: str = ""
    port: int = 0
    listen_address: str = ""
    beside_swarm: bool = False
    local_address: str = ""
    other_addresses: tuple[str, ...] = ()
    # COMPAT(stored 0.2): None in a file from before 0.3.
    configured: str | None = None

    @property
    def own_address(self) -> str:
        """The chosen address that an interface of this host must have."""
        return self.local_address or self.address


class NeedsIPv4(InvalidArgument):
    """The host would have an IPv6 data path. Inside a mesh it gets an IPv4 address."""


class RequestedAddresses(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses in an init or join request; `manager` is the one to join, "" for init."""

    listen: str = ""
    advertise: str = ""
    data_path: str = ""
    manager: str = ""


def with_advertised_addresses(config: HostConfig) -> HostConfig:
    """Return the host's configuration with the addresses chosen at init or join."""
    chosen = load_choice(config)
    return config if chosen is None else _merge(config, chosen)


def is_beside_swarm(config: HostConfig) -> bool:
    """Whether init or join chose alternative ports to coexist with a Docker Swarm."""
    chosen = load_choice(config)
    return chosen is not None and chosen.beside_swarm


def mesh_address(config: HostConfig) -> str:
    """Return the advertised address if the host's cluster has a mesh, else ""."""
    chosen = load_choice(config)
    return chosen.address if chosen and chosen.interface == mesh_device(config) else ""


def requested_address(wanted: RequestedAddresses) -> str:
    """Return the IP address that `--advertise-addr` names; "" if it was not given."""
    return _parse_address(wanted.advertise, "AdvertiseAddr", DEFAULT_MANAGER_PORT)


def follow_agent_port(config: HostConfig, port: int) -> HostConfig:
    """Switch to the ports that the cluster's agent port implies; refuse on a conflict."""
    if config.agent_port == USUAL.agent_port:
        if port == BESIDE_SWARM.agent_port:
            chosen = load_choice(config) or Advertised()
            save_choice(config, msgspec.structs.replace(chosen, beside_swarm=True))
        elif is_beside_swarm(config):
            raise Unavailable(
                f"a Docker Swarm uses port {USUAL.agent_port}/tcp on this host, and the"
                " cluster was not created beside one: run `docker swarm init` for Shoal on"
                " a host of the Swarm, or join after this host has left the Swarm"
            )
    return with_advertised_addresses(config)


def load_choice(config: HostConfig) -> Advertised | None:
    """Return None also if the file is damaged, which keeps the host out of its cluster."""
    path = choice_path(config)
    try:
        file = path.stat()
        return _read_cached(path, file.st_ino, file.st_mtime_ns)
    except FileNotFoundError, DamagedFile:
        return None


@lru_cache(maxsize=1)
def _read_cached(path: Path, _inode: int, _written: int) -> Advertised:
    """Read the file, cached by inode and mtime: every API request needs it."""
    return read_json(path, Advertised)


def _merge(config: HostConfig, chosen: Advertised) -> HostConfig:
    config = beside_swarm(config) if chosen.beside_swarm else config
    port = chosen.port or config.port
    return msgspec.structs.replace(
        config,
        address=chosen.address or config.address,
        local_address=chosen.local_address if chosen.address else config.local_address,
        data_path_address=chosen.data_path_address or config.data_path_address,
        listen_address=chosen.listen_address or config.listen_address,
        port=port,
        join_port=port + 1 if chosen.port else config.join_port,
    )


def choose_addresses(config: HostConfig, wanted: RequestedAddresses) -> HostConfig:
    """Check and save the requested addresses; return the configuration with them.

    If neither the request nor the configuration names an address, the host takes the one that
    it uses to reach the manager, or its only one. Several addresses are an error, as in Swarm.

    Raises:
        InvalidArgument: an address cannot be used, or a port is not free for managers.
    """
    chosen = _check_request(config, wanted)
    merged = _merge(config, chosen)
    if ":" in merged.data_path:
        raise NeedsIPv4(
            f"DataPathAddr: traffic between containers needs an IPv4 address, and"
            f" {merged.data_path} is IPv6: give an IPv4 address of this host as"
            " --advertise-addr or --data-path-addr (127.0.0.1 for a cluster of one node)",
            field="DataPathAddr",
        )
    save_choice(config, with_interface(chosen, config, addresses_by_interface()))
    return merged


def with_interface(
    chosen: Advertised, config: HostConfig, interfaces: Mapping[str, tuple[str, ...]]
) -> Advertised:
    """Record the address's interface, so that a later address change can be followed."""
    own = chosen.own_address
    if chosen.configured is None:
        configured = "" if config.address_guessed else config.address
        chosen = msgspec.structs.replace(chosen, configured=configured)
    for name, addresses in interfaces.items():
        if own in addresses:
            others = tuple(address for address in addresses if address != own)
            return msgspec.structs.replace(chosen, interface=name, other_addresses=others)
    return chosen


def save_choice(config: HostConfig, chosen: Advertised) -> None:
    """Store the chosen addresses for every program of this host."""
    replace_file(choice_path(config), msgspec.json.encode(chosen), 0o644)


def _check_request(config: HostConfig, wanted: RequestedAddresses) -> Advertised:
    has_swarm = is_swarm_here()
    config = beside_swarm(config) if has_swarm else config
    listen, port = _parse_listen_address(config, wanted.listen)
    advertise = wanted.advertise or listen
    if not advertise and config.address_guessed:
        advertise = (
            address_towards(wanted.manager)
            if wanted.manager
            else only_address(list_interfaces(config.instance))
        )
    address = _parse_address(advertise, "AdvertiseAddr", port or config.port)
    local_address = ""
    if address and not is_own_address(address):
        _check_public_address(address, wanted.manager)
        local_address = listen or _address_behind_nat(config, wanted.manager)
    data_path = _parse_address(wanted.data_path, "DataPathAddr", 0)
    if data_path != (address or config.address):
        _require_own(data_path, "DataPathAddr")
    if listen not in ("", local_address or address):
        raise InvalidArgument(
            f"ListenAddr: a manager listens where it is advertised ({address}) or on all "
            f"addresses (0.0.0.0), not on {listen} alone",
            field="ListenAddr",
        )
    return Advertised(
        address=address,
        local_address=local_address,
        data_path_address=data_path,
        port=port,
        listen_address=listen,
        beside_swarm=has_swarm,
    )


def _check_public_address(address: str, manager: str) -> None:
    """Reject a non-local advertise address that cannot be a public IP behind 1:1 NAT."""
    parsed = ipaddress.ip_address(address)
    is_manager = manager and split_address(manager, DEFAULT_MANAGER_PORT)[0] == address
    if is_manager or parsed.version == 6 or parsed.is_multicast or parsed.is_link_local:
        _require_own(address, "AdvertiseAddr")


def _address_behind_nat(config: HostConfig, manager: str) -> str:
    """Return the private IP address that this host's public address maps to."""
    if config.local_address:
        return config.local_address
    if manager:
        return address_towards(manager)
    has_default_route = not ipaddress.ip_address(config.address).is_loopback
    if is_own_address(config.address) and (has_default_route or not config.address_guessed):
        return config.address
    try:
        return only_address(list_interfaces(config.instance))
    except InvalidArgument as error:
        raise InvalidArgument(
            "must specify a listening address because the address to advertise is not"
            " recognized as a system address, and a system's IP address to use could not be"
            " uniquely identified: give this host's private address as --listen-addr",
            field="ListenAddr",
        ) from error


def _parse_listen_address(config: HostConfig, text: str) -> tuple[str, int]:
    """Parse `ListenAddr` into an IP address ("" for all) and a port (0: as configured).

    Clients always send Docker's default port, so it also means the configured port.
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
    if host in ("0.0.0.0", "::"):  # noqa: S104
        return "", port
    address = _parse_address(host, "ListenAddr", 0)
    _require_own(address, "ListenAddr")
    return address, port


def forget_addresses(config: HostConfig) -> None:
    """Delete the chosen addresses, because the host has left its cluster."""
    delete_damaged(spare_of(choice_path(config)))
    delete_damaged(choice_path(config))


def choice_path(config: HostConfig) -> Path:
    return Path(config.state) / _FILE


def _parse_address(text: str, field: str, port: int) -> str:
    """Return the IP address for `address`, `address:port` or an interface name."""
    if not text:
        return ""
    is_zero = text.startswith("0.0.0.0") or text.strip("[]") == "::"  # noqa: S104
    if is_zero and field in _ZERO_ADDRESS_ERRORS:
        raise InvalidArgument(_ZERO_ADDRESS_ERRORS[field], field=field)
    address = _remove_port(text, field, port)
    try:
        ipaddress.ip_address(address)
    except ValueError:
        address = address_of_interface(address, field)
    return address


def _require_own(address: str, field: str) -> None:
    if address and not is_own_address(address):
        raise InvalidArgument(f"{field}: {address} is not an address of this host", field=field)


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
