"""Sets up the tunnel for encrypted networks, and reports why it is unavailable.

Keeps the WireGuard tunnel (`tunnel_device`) up while this host has an encrypted network. If
that fails, `reason` says why, no node is reachable on encrypted networks, and each
reconciliation retries. Other networks are not affected. Blocking; runs in the network's thread.
"""

from collections.abc import Callable, Mapping

import structlog

from agent.network.cluster_networks import ActiveClusterNetworks
from agent.network.desired_state import GatewayNetwork
from agent.network.encryption.tunnel_device import TunnelDevices, TunnelSpec
from agent.network.link_plan import KernelNames
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink.channel import Channel
from agent.network.tunnel_plan import TunnelPeer, overhead
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import TunnelKey

_log = structlog.get_logger(__name__)
HANDSHAKE_SECONDS = 15.0
"""How long to poll for peers' handshakes after a change."""

_NO_GATEWAY_NETWORK = (
    "this host has no part in the cluster's network yet: no manager has assigned one"
)


class NetworkEncryption:
    """Manages this host's WireGuard tunnel while an encrypted network needs it.

    Attributes:
        reason: why there is no tunnel although one is needed; "" if there is no problem.
        keys: the public keys to distribute to other nodes, oldest first.
        destinations: for each node that completed a handshake, the address for its VXLAN
            packets.
    """

    def __init__(
        self, names: KernelNames, channel: Channel, clock: Callable[[], float]
    ) -> None:
        self._devices = TunnelDevices(names, channel, clock)
        self._clock = clock
        self._wanted: TunnelSpec | None = None
        self._poll_until = 0.0
        self._was_failing = False  # log when it works again
        self._silent: frozenset[str] = frozenset()
        self.reason = ""
        self.keys: tuple[TunnelKey, ...] = ()
        self.destinations: Mapping[NodeID, str] = {}

    @property
    def awaiting_handshakes(self) -> bool:
        """Whether a peer's first handshake is still expected."""
        return (
            self._wanted is not None
            and not self.reason
            and not self._devices.stable
            and self._clock() < self._poll_until
        )

    def apply(
        self, gateway_network: GatewayNetwork | None, underlay_mtu: int, *, needed: bool
    ) -> None:
        """Set up the tunnel, or remove it if no encrypted network is on this host."""
        wanted = (
            _tunnel_spec(gateway_network, underlay_mtu)
            if gateway_network is not None and needed
            else None
        )
        before = self.keys
        try:
            routes = self._devices.apply(wanted)
        except (ClusterError, OSError) as error:
            self._set_reason(str(error))
        else:
            self.destinations = routes.destinations
            self._set_reason(_NO_GATEWAY_NETWORK if needed and wanted is None else "")
            if self._was_failing and wanted is not None:
                self._was_failing = False
                _log.info("encrypted networks work again")
        self.keys = self._devices.keys
        if wanted != self._wanted or self.keys != before:
            self._poll_until = self._clock() + HANDSHAKE_SECONDS
        self._wanted = wanted
        self._log_silent_hosts()

    def _log_silent_hosts(self) -> None:
        """Log each peer once when its handshake is overdue, and when it recovers."""
        if self._wanted is None or self.reason or self._clock() < self._poll_until:
            return
        silent = frozenset(
            peer.underlay
            for peer in self._wanted.peers
            if peer.keys and peer.node_id not in self.destinations
        )
        for address in sorted(silent - self._silent):
            _log.warning("a host does not answer on encrypted networks", address=address)
        for address in sorted(self._silent - silent):
            _log.info("a host answers on encrypted networks again", address=address)
        self._silent = silent

    def require(self, network: str) -> None:
        """Raise Unavailable with the reason if there is no tunnel."""
        if self.reason:
            raise Unavailable(f"network {network} is encrypted: {self.reason}")

    def _set_reason(self, reason: str) -> None:
        if reason:
            self.destinations = {}
            if reason != self.reason:
                _log.warning("encrypted networks do not work here", reason=reason)
                self._was_failing = True
        self.reason = reason

    def destroy(self) -> None:
        """Delete the tunnel's devices."""
        self._devices.destroy()
        self.reason, self.keys, self.destinations, self._wanted = "", (), {}, None


def vnis_in_use(
    names: KernelNames,
    cluster_networks: ActiveClusterNetworks,
    kernel_links: Mapping[str, rt.Link],
) -> tuple[list[int], set[int]]:
    """Return the VNIs of all overlay networks on this host, and of the encrypted ones.

    `kernel_links` may include networks left from before an agent restart and not yet
    reassigned. Among those, a VXLAN device without a source address is encrypted.
    """
    active = cluster_networks.vnis()
    encrypted = {active[network] for network in cluster_networks.encrypted()}
    unknown = {
        n: v for n in kernel_links if (v := names.vni_of(n)) not in (0, *active.values())
    }
    kinds = ((kernel_links[name], vni) for name, vni in unknown.items())
    encrypted |= {vni for link, vni in kinds if link.kind == "vxlan" and not link.local}
    return sorted({*active.values(), *unknown.values()}), encrypted


def _tunnel_spec(gateway_network: GatewayNetwork, underlay_mtu: int) -> TunnelSpec:
    return TunnelSpec(
        subnet=gateway_network.subnet,
        mtu=underlay_mtu - overhead(gateway_network.underlay),
        peers=tuple(
            TunnelPeer(
                node_id=NodeID(peer.node),
                underlay=peer.underlay,
                subnet=peer.subnet,
                keys=peer.tunnel,
            )
            for peer in gateway_network.peers
            if peer.subnet != gateway_network.subnet
        ),
    )
