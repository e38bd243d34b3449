"""Creates the WireGuard devices for encrypted networks, changes their keys, and removes them.

Private keys exist only in the kernel's devices, never on disk, and a restarted agent reads them
back. Traffic of encrypted networks never leaves the host outside the tunnel: `encryption_rules`
drops it, and `destinations` has only peers that completed a handshake. Blocking; runs in the
network's thread.
"""

from collections.abc import Callable, Mapping

import msgspec
import structlog

from agent.network.encryption.wireguard import WireGuard, new_private_key, public_key
from agent.network.link_plan import KernelNames
from agent.network.netlink import link_requests, route_requests
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink.channel import Channel
from agent.network.sysctls import loosen_reverse_path_filter
from agent.network.tunnel_plan import (
    SLOTS,
    TunnelDevice,
    TunnelPeer,
    TunnelRoutes,
    choose_routes,
    device_to_retire,
    inner_address,
    is_rotation_due,
    peer_config,
    wireguard_config,
)
from shoal.model.errors import ClusterError
from shoal.model.objects import TunnelKey

_log = structlog.get_logger(__name__)
NO_ROUTES = TunnelRoutes(routes={}, destinations={})
FIRST_PORT = 51820
_ALIAS_PREFIX = "key since "
"""A device's alias is this prefix plus its key's creation time, read after restarts."""


class TunnelSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The desired tunnel: this host's gateway subnet, the MTU, and the other hosts."""

    subnet: str
    mtu: int
    peers: tuple[TunnelPeer, ...] = ()


class TunnelDevices:
    """This host's WireGuard devices. `clock` returns Unix seconds."""

    def __init__(
        self, names: KernelNames, channel: Channel, clock: Callable[[], float]
    ) -> None:
        self._names = names
        self._channel = channel
        self._clock = clock
        self._wireguard = WireGuard(channel)
        self._devices: list[TunnelDevice] = []
        self._configured: dict[int, str] = {}
        self._stable = True
        self._removed = False
        self._last_error = ""

    @property
    def keys(self) -> tuple[TunnelKey, ...]:
        """Return the public keys for peers, oldest first; empty without a tunnel."""
        return tuple(
            device.tunnel_key for device in sorted(self._devices, key=lambda d: d.created_at)
        )

    @property
    def stable(self) -> bool:
        """Whether all peers completed a handshake and no key rotation is running."""
        return self._stable

    def apply(self, wanted: TunnelSpec | None) -> TunnelRoutes:
        """Bring the devices to the desired state; return how peers are reached.

        The caller repeats this until `stable` is true, and at each network repair.

        Raises:
            FailedPrecondition: this host cannot encrypt; the message says how to fix it.
        """
        if wanted is None:
            self._remove_devices()
            return NO_ROUTES
        now, self._removed = self._clock(), False
        if not self._devices:
            self._devices = self._adopt(now) or [self._create_device(wanted, 0, now)]
        self._rotate(wanted, now)
        handshakes: dict[tuple[int, str], float] = {}
        for device in self._devices:
            found = self._sync_device(device, wanted)
            handshakes |= {(device.slot, key): when for key, when in found.items()}
        chosen = choose_routes(self._devices, wanted.peers, handshakes)
        self._sync_routes(chosen)
        old = device_to_retire(self._devices, wanted.peers, handshakes, now)
        if old is not None:
            self._delete_device(old)
            _log.info("old WireGuard key removed", slot=old.slot)
            chosen = choose_routes(self._devices, wanted.peers, handshakes)
            self._sync_routes(chosen)
        keyed = [peer for peer in wanted.peers if peer.keys]
        answered = all(peer.node_id in chosen.destinations for peer in keyed)
        self._stable = answered and len(self._devices) == 1
        return chosen

    def destroy(self) -> None:
        """Delete all devices of this instance."""
        for slot in range(SLOTS):
            self._wireguard.delete(self._names.tunnel(slot))
        self._reset()

    def _remove_devices(self) -> None:
        """Delete all devices, including those of an earlier agent."""
        if self._removed:
            return
        links = map(rt.parse_link, self._channel.dump(*rt.LINKS))
        present = {link.name for link in links}
        known = {self._names.tunnel(device.slot) for device in self._devices}
        for name in map(self._names.tunnel, range(SLOTS)):
            if name in present | known:
                self._wireguard.delete(name)
        self._reset()

    def _reset(self) -> None:
        self._devices, self._configured = [], {}
        self._stable = self._removed = True

    def _adopt(self, now: float) -> list[TunnelDevice]:
        """Return the devices that an earlier agent left, the oldest key first."""
        adopted = []
        for slot in range(SLOTS):
            name = self._names.tunnel(slot)
            found = self._wireguard.find(name)
            if found is not None and found.private_key:
                created_at = _key_time(self._link(slot).alias, now)
                adopted.append(self._new_device(slot, found.private_key, created_at))
            else:
                self._wireguard.delete(name)
        return sorted(adopted, key=lambda each: each.created_at)

    def _create_device(self, wanted: TunnelSpec, slot: int, now: float) -> TunnelDevice:
        """Create a device with a new key; delete it again if that fails."""
        device = self._new_device(slot, new_private_key(), now)
        try:
            self._sync_device(device, wanted)
        except BaseException:
            self._delete_device(device)
            raise
        return device

    def _new_device(self, slot: int, key: str, created_at: float) -> TunnelDevice:
        return TunnelDevice(
            slot=slot,
            private_key=key,
            public_key=public_key(key),
            port=FIRST_PORT + slot,
            created_at=created_at,
        )

    def _rotate(self, wanted: TunnelSpec, now: float) -> None:
        """Rotate the key when due by adding a device; on failure, keep the old key."""
        if not is_rotation_due(self._devices, now):
            return
        other = SLOTS - 1 - self._devices[0].slot
        try:
            self._devices.append(self._create_device(wanted, other, now))
        except (ClusterError, OSError) as error:
            if str(error) != self._last_error:
                _log.warning("WireGuard key not changed", reason=str(error))
            self._last_error = str(error)
        else:
            self._last_error = ""
            _log.info("new WireGuard key added", slot=other)

    def _sync_device(self, device: TunnelDevice, wanted: TunnelSpec) -> Mapping[str, float]:
        """Configure the device and its peers; return their last handshake times."""
        name = self._names.tunnel(device.slot)
        found = self._wireguard.find(name)
        if found is None:
            self._wireguard.create(name, wanted.mtu)
        self._sync_link(device, wanted)
        text, peers = peer_config(wanted.peers), _allowed_addresses(wanted)
        own = device.private_key, device.port
        if found is None or (found.private_key, found.port) != own:
            self._configured.pop(device.slot, None)
            self._wireguard.configure(name, wireguard_config(device, wanted.peers))
        elif found.peers != peers or self._configured.get(device.slot) != text:
            self._configured.pop(device.slot, None)
            self._wireguard.change_peers(name, text, sorted(found.peers.keys() - peers))
        else:  # unchanged; keep any peer endpoints that the device has learned
            return found.handshakes
        self._configured[device.slot] = text
        found = self._wireguard.find(name)
        return found.handshakes if found is not None else {}

    def _link(self, slot: int) -> rt.Link:
        return rt.parse_link(self._channel.get(*rt.link_named(self._names.tunnel(slot))))

    def _sync_link(self, device: TunnelDevice, wanted: TunnelSpec) -> None:
        """Bring the device up, and make its tunnel IP address its only address."""
        link = self._link(device.slot)
        inner = f"{inner_address(wanted.subnet, device.slot)}/32"
        addresses = map(rt.parse_address, self._channel.dump(*rt.ADDRESSES))
        found = {address.address for address in addresses if address.index == link.index}
        requests = [
            route_requests.delete_address(link.index, address)
            for address in sorted(found - {inner})
        ]
        if (link.up, link.mtu) != (True, wanted.mtu):
            requests.append(link_requests.set_link(link.name, link.index, mtu=wanted.mtu))
        if inner not in found:
            requests.append(route_requests.new_address(link.index, inner))
        if not link.alias:
            requests.append(
                link_requests.set_alias(link.index, f"{_ALIAS_PREFIX}{device.created_at:.0f}")
            )
        if requests:
            self._channel.apply(requests)
        loosen_reverse_path_filter(link.name)

    def _sync_routes(self, chosen: TunnelRoutes) -> None:
        """Sync the routes to peers' tunnel IP addresses with `chosen`."""
        indexes = {device.slot: self._link(device.slot).index for device in self._devices}
        wanted = {(indexes[slot], address) for address, slot in chosen.routes.items()}
        found = {
            route
            for index in indexes.values()
            for query in rt.routes_over(index)
            for message in self._channel.dump(*query)
            if (route := rt.parse_host_route(message)) is not None and route[0] == index
        }
        # add before deleting: a route that moves to the other device is never missing
        requests = [
            route_requests.new_link_route(index, f"{address}/32")
            for index, address in sorted(wanted - found)
        ]
        requests += [
            route_requests.delete_route(i, f"{to}/32") for i, to in sorted(found - wanted)
        ]
        if requests:
            self._channel.apply(requests)

    def _delete_device(self, old: TunnelDevice) -> None:
        """Delete a device and with it its routes."""
        self._devices = [device for device in self._devices if device.slot != old.slot]
        self._configured.pop(old.slot, None)
        self._wireguard.delete(self._names.tunnel(old.slot))


def _key_time(alias: str, now: float) -> float:
    age = alias.removeprefix(_ALIAS_PREFIX)
    return float(age) if age != alias and age.isdecimal() else now


def _allowed_addresses(wanted: TunnelSpec) -> dict[str, str]:
    """Map each peer's public key to its allowed source IP (`AllowedIPs`)."""
    return {
        key.public_key: f"{inner_address(peer.subnet, key.slot)}/32"
        for peer in wanted.peers
        for key in peer.keys
    }
