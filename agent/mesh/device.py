"""Brings the mesh's WireGuard device, its route and its firewall rules into the wanted state.

The rules and the `unreachable` route come first and the IP address last, because the supervisor
starts etcd and the manager as soon as the address exists. Everything outlives the agent, and
nothing that is already right is touched. Blocking, and safe to call from any thread.
"""

import socket
import threading
import time
import zlib
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from ipaddress import IPv4Network

from agent.mesh import rules
from agent.mesh.relay_blocks import RelayBlocks
from agent.network.encryption.wireguard import DeviceState, WireGuard
from agent.network.link_plan import KernelNames
from agent.network.netlink import link_requests, route_requests
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink.channel import Channel
from agent.network.nftables.libnftables import Nft
from shoal.common.clock import monotonic
from shoal.common.host.config import HostConfig
from shoal.common.host.ports import is_free, port_owner
from shoal.model.api.mesh import MeshMembership
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.mesh import MESH_MTU

KEEPALIVE_SECONDS = 25
_CLOSE_SECONDS = 1.0  # for the `wireguard-go` of a deleted device to close its port
_FIRST_METRIC = 100_000  # an instance recognizes its `unreachable` route by the metric


class MeshDevice:
    """The mesh's kernel objects, in the network namespace of the thread that creates this.

    Attributes:
        index: the device's interface index, which changes when it is created again; 0 if none.
        is_userspace: `wireguard-go` runs the device.
    """

    def __init__(self, prefix: str) -> None:
        self._names = KernelNames(prefix)
        self.name = self._names.mesh
        self.index = 0
        self.is_userspace = False
        self._lock = threading.Lock()
        self._nft = Nft()
        self._channel = Channel()
        self._wireguard = WireGuard(self._channel, "the mesh needs")
        self._peers: Mapping[str, str] = {}  # public key -> allowed IPs
        self._rules: Callable[[RelayBlocks], str] | None = None
        self._blocks = RelayBlocks()
        self._written_rules = ""
        self._listed_rules = ""

    def guard(self, membership: MeshMembership, config: HostConfig) -> None:
        """Set the firewall rules and the route; `config` has the ports that the host uses."""
        with self._lock:
            self._set_unreachable({membership.topology.subnet})
            guarded = _guarded(self._names, config, list(self._links().values()))
            self._rules = partial(rules.ruleset, self._names, membership, guarded)
            self._write_rules()

    def set_up(self, membership: MeshMembership, private_key: str) -> None:
        """Create or repair the device, its peers and its address. Call `guard` first.

        Raises:
            FailedPrecondition: WireGuard is not installed, or the UDP port is in use.
        """
        with self._lock:
            state, port = self._wireguard.find(self.name), membership.own_peer.port
            if state is None or (state.private_key, state.port) != (private_key, port):
                state = self._create(private_key, port)
            self._set_peers(membership, state)
            self._set_address(membership)

    def check_usable(self, port: int) -> None:
        """Raise FailedPrecondition if `wg` is missing, or another program has the port."""
        self._wireguard.check_installed()
        state = self._wireguard.find(self.name)
        if state is None or state.port != port:
            _check_free(port)

    def take_down(self) -> None:
        """Delete the device, but keep the route and the rules."""
        with self._lock:
            self._wireguard.delete(self.name)
            self.index, self._peers = 0, {}

    def remove(self) -> None:
        """Delete the device, then the route and the rules."""
        with self._lock:
            self._wireguard.delete(self.name)
            self._set_unreachable(set())
            self._nft.apply(rules.removal(self._names))
            self.index, self._peers, self._rules = 0, {}, None

    def close(self) -> None:
        """Close all descriptors; the device keeps working."""
        with self._lock:
            self._peers, self._rules = {}, None  # a late call from `paths` then does nothing
            self._channel.close()
            self._nft.close()

    # -- for `agent.mesh.paths`

    def set_endpoints(self, endpoints: Mapping[str, str], reset: Collection[str]) -> None:
        """Set `IP:PORT` or `[IPv6]:PORT` by public key, in one step; ignore removed peers.

        The peers in `reset` also lose their session and get a handshake at once. Otherwise
        WireGuard sends at most one handshake every five seconds.
        """
        with self._lock:
            words: list[str] = []
            for key in endpoints.keys() & self._peers.keys():
                words += ("peer", key, "remove") if key in reset else ()
                words += ("peer", key, "allowed-ips", self._peers[key])
                words += ("endpoint", endpoints[key])
                words += ("persistent-keepalive", str(KEEPALIVE_SECONDS))
            if words:
                self._wireguard.set_peers(self.name, words)

    def set_relay_blocks(self, blocks: RelayBlocks) -> None:
        """Drop these relayed packets, and no others."""
        with self._lock:
            self._blocks = blocks
            self._write_rules()

    def state(self) -> DeviceState:
        """Return the peers with their current endpoints, whether set or learned."""
        state = self._wireguard.find(self.name)
        if state is None:
            raise Unavailable(f"the WireGuard device {self.name} does not respond")
        return state

    # -- the kernel

    def _write_rules(self) -> None:
        if self._rules is None:
            return
        wanted, listed = self._rules(self._blocks), self._listing()
        if not listed or (wanted, listed) != (self._written_rules, self._listed_rules):
            self._nft.apply(wanted)
            self._written_rules, self._listed_rules = wanted, self._listing()

    def _set_unreachable(self, subnets: set[str]) -> None:
        metric = _FIRST_METRIC + zlib.crc32(self.name.encode()) % _FIRST_METRIC
        routes = filter(
            None, map(rt.parse_unreachable_route, self._channel.dump(*rt.ROUTES[0]))
        )
        present = {subnet for subnet, found in routes if found == metric}
        self._channel.apply(
            [
                *(route_requests.new_unreachable_route(s, metric) for s in subnets - present),
                *(
                    route_requests.delete_unreachable_route(s, metric)
                    for s in present - subnets
                ),
            ]
        )

    def _create(self, private_key: str, port: int) -> DeviceState:
        self.index = 0
        self._wireguard.delete(self.name)
        _check_free(port)
        self._wireguard.create(self.name, MESH_MTU)
        try:
            # `wireguard-go` opens its port only while the device is up.
            self._channel.apply(
                [link_requests.disable_auto_address(self.name), link_requests.set_up(self.name)]
            )
            self._wireguard.configure(
                self.name, f"[Interface]\nPrivateKey = {private_key}\nListenPort = {port}\n"
            )
        except BaseException:
            self._wireguard.delete(self.name)
            raise
        return self.state()

    def _set_peers(self, membership: MeshMembership, state: DeviceState) -> None:
        self._peers = {
            peer.public_key: f"{peer.address}/32"
            for peer in membership.topology.peers
            if peer.address != membership.address
        }
        removed = state.peers.keys() - self._peers.keys()
        # A keepalive without an endpoint would use up the handshake of the next five seconds.
        text = "".join(
            self._section(key, keepalive=key in state.endpoints)
            for key, allowed in self._peers.items()
            if state.peers.get(key) != allowed
            or (key in state.endpoints and key not in state.keepalives)
        )
        if text or removed:
            self._wireguard.change_peers(self.name, text, removed)

    def _section(self, public_key: str, *, keepalive: bool) -> str:
        return f"[Peer]\nPublicKey = {public_key}\nAllowedIPs = {self._peers[public_key]}\n" + (
            f"PersistentKeepalive = {KEEPALIVE_SECONDS}\n" if keepalive else ""
        )

    def _set_address(self, membership: MeshMembership) -> None:
        link = rt.parse_link(self._channel.get(*rt.link_named(self.name)))
        subnet = membership.topology.subnet
        wanted = f"{membership.address}/{IPv4Network(subnet).prefixlen}"
        found = map(rt.parse_address, self._channel.dump(*rt.ADDRESSES))
        present = {a.address for a in found if a.index == link.index and ":" not in a.address}
        requests = [route_requests.delete_address(link.index, a) for a in present - {wanted}]
        if (link.up, link.mtu) != (True, MESH_MTU):
            requests.append(link_requests.set_link(self.name, link.index, mtu=MESH_MTU))
        if present != {wanted}:
            requests.append(route_requests.new_address(link.index, wanted))
        self._channel.apply(requests)
        routes = map(rt.parse_destination, self._channel.dump(*rt.routes_over(link.index)[0]))
        if (link.index, subnet) not in routes:
            self._channel.apply([route_requests.new_link_route(link.index, subnet)])
        self.index, self.is_userspace = link.index, link.kind != "wireguard"

    def _links(self) -> dict[str, rt.Link]:
        return {link.name: link for link in map(rt.parse_link, self._channel.dump(*rt.LINKS))}

    def _listing(self) -> str:
        return self._nft.stateless_listing(self._names.mesh_table)


def _check_free(port: int) -> None:
    deadline = monotonic() + _CLOSE_SECONDS
    while not is_free(port, socket.SOCK_DGRAM):
        if monotonic() > deadline:
            raise FailedPrecondition(
                f"port {port}/udp (mesh) is taken by {port_owner(port, socket.SOCK_DGRAM)}:"
                " stop that program, or give this host another mesh port"
            )
        time.sleep(0.02)


def _guarded(names: KernelNames, config: HostConfig, links: Sequence[rt.Link]) -> rules.Guarded:
    vxlan_port = next((k.port for k in links if k.name == names.vxlan), config.vxlan_port)
    return rules.Guarded(
        tcp_ports=(config.port, config.etcd_port, config.agent_port),
        join_port=config.join_port,
        vxlan_port=vxlan_port,
        is_vxlan_port_shared=any(
            link.port == vxlan_port and not names.owns(link.name, link.alias) for link in links
        ),
        named_bridges=tuple(
            link.index for link in links if link.alias == names.table and link.kind == "bridge"
        ),
    )
