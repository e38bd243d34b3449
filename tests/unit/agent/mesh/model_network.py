"""Hosts with a real `PathDecider`, on a model of WireGuard, of routers and of time.

The model has what makes paths hard: endpoints that follow the last packet, one handshake in
five seconds, handshakes that cross, NAT mappings that filter and expire, delay and loss.
"""

import heapq
import itertools
import random
from collections import Counter
from dataclasses import dataclass, field
from functools import partial

from msgspec.structs import replace

from agent.mesh.paths.candidates import host_of
from agent.mesh.paths.decider import PathDecider, Reading
from agent.mesh.paths.reporting import Reporter
from agent.mesh.relay_blocks import RelayBlocks
from shoal.model.api.mesh import MeshMembership
from shoal.model.formats.addresses import host_and_port
from shoal.model.mesh import DEFAULT_MESH_PORT as PORT
from shoal.model.mesh import MeshPeer, MeshReport, MeshTopology, relay_port

SUBNET = "10.63.0.0/22"
_MESH = "10.63.0."
_MAPPING_SECONDS = 30


class Router:
    """A NAT: `cone`, `symmetric`, or `one-to-one`, which forwards everything to one host."""

    def __init__(self, kind, address):
        self.kind, self.address = kind, address
        self.hosts = []
        self._flows = {}  # (host, remote endpoint) -> (outer port, last use)
        self._ports = itertools.count(30000)

    def move(self, address):
        self.address, self._flows = address, {}

    def outward(self, host, remote, now):
        port, used = self._flows.get((host, remote), (0, 0))
        if self.kind != "symmetric":
            port = PORT + self.hosts.index(host)
        elif not port or now - used > _MAPPING_SECONDS:
            port = next(self._ports)
        self._flows[host, remote] = (port, now)
        return f"{self.address}:{port}"

    def inward(self, target, remote, now):
        if self.kind == "one-to-one":
            return self.hosts[0] if target.endswith(f":{PORT}") else None
        for host in self.hosts:
            port, used = self._flows.get((host, remote), (0, 0))
            if target.endswith(f":{port}") and now - used <= _MAPPING_SECONDS:
                return host
        return None


@dataclass
class Tunnel:
    """What WireGuard knows about one peer."""

    endpoint: str = ""
    session: int = 0
    sessions: tuple = ()  # those that it accepts
    handshake: float = 0.0
    received: int = 0
    timestamp: float = float("-inf")  # of the last initiation; older ones are refused
    initiation: int = 0
    last_handshake_sent: float = -100.0
    unanswered_since: float | None = None
    staged: list = field(default_factory=list)


class Host:
    def __init__(self, network, peer, router, skew):
        self.network, self.peer, self.router, self.skew = network, peer, router, skew
        self.address = peer.address
        self.is_up, self.stalled_until = False, 0.0
        self.remembered, self.report = {}, MeshReport(own_addresses=peer.own_addresses)
        self.counts = Counter()
        self.resolved, self.answers_pings = {}, True
        self.received = {}  # sender -> times at which its traffic arrived
        self._run = 0

    def boot(self):
        """Create the device anew, and start the agent."""
        self.is_up, self.tunnels, self.blocks = True, {}, RelayBlocks()
        self.start_agent()

    def stop_agent(self):
        self._run += 1

    def start_agent(self):
        network = self.network
        self.inbox = []
        self.decider = PathDecider(self.membership(), self.remembered, network.now)
        self.reporter = Reporter({seen.peer: seen.endpoint for seen in self.report.seen})
        self._run += 1
        network.after(0, self._tick, self._run)

    def membership(self):
        return MeshMembership(address=self.address, topology=self.network.topology)

    def path_to(self, other):
        return next(path for path in self.decider.paths() if path.peer == other.address)

    def _tick(self, run):
        network, decider = self.network, self.decider
        now, wall = network.now, network.now + self.skew
        if not self.is_up or run != self._run:
            return
        if now < self.stalled_until:
            network.after(self.stalled_until - now + 0.001, self._tick, run)
            return
        decider.set_addresses(self.peer.own_addresses, self.resolved, now)
        for hello, at, is_reply in self.inbox:
            decider.on_hello(hello, at, is_reply=is_reply)
        self.inbox = []
        if decider.needs_reading(now, wall):
            self.counts["readings"] += 1
            reading = Reading(
                endpoints={key: t.endpoint for key, t in self.tunnels.items() if t.endpoint},
                handshakes={key: t.handshake for key, t in self.tunnels.items()},
                received={key: t.received for key, t in self.tunnels.items()},
            )
            self._write(*decider.decide(now, wall, reading))
        for hello in decider.hellos(now):
            self.counts["hellos"] += 1
            self.send(hello.peer, ("request", hello))
        self.remembered = decider.last_working()
        peers = [peer.address for peer in network.topology.peers]
        own = self.peer.own_addresses
        if report := self.reporter.next_report(own, decider.direct(), peers, now):
            self.counts["reports"] += report != self.report
            self.report = report
            network.after(0.1, network.publish)
        pause = decider.seconds_to_next_step(now, wall) + network.random.uniform(0.001, 0.01)
        network.after(pause, self._tick, run)

    def _write(self, blocks, writes):
        self.blocks = blocks
        for write in writes:
            self.counts["resets" if write.resets else "writes"] += 1
            if write.resets:
                self.tunnels.pop(write.public_key, None)
            self.tunnels.setdefault(write.public_key, Tunnel()).endpoint = write.endpoint

    # -- WireGuard; a host's public key is its mesh address

    def send(self, peer, inner, depth=0):
        tunnel, now = self.tunnels.setdefault(peer, Tunnel()), self.network.now
        if tunnel.session:
            tunnel.unanswered_since = tunnel.unanswered_since or now
            self._transmit(tunnel, (self.address, peer, "data", tunnel.session, inner), depth)
        else:
            tunnel.staged = [*tunnel.staged[-15:], inner]
        is_lost = not tunnel.session or now - tunnel.unanswered_since > 15
        if is_lost and now - tunnel.last_handshake_sent >= 5:
            tunnel.last_handshake_sent, tunnel.initiation = now, next(self.network.numbers)
            wall = now + self.skew
            self._transmit(tunnel, (self.address, peer, "initiation", tunnel.initiation, wall))

    def _transmit(self, tunnel, packet, depth=0):
        if tunnel.endpoint.startswith(_MESH):
            assert depth < 4, "a packet circles inside one host"
            port = int(tunnel.endpoint.rpartition(":")[2])
            self.send(host_of(tunnel.endpoint), ("relay", port, packet), depth + 1)
        elif tunnel.endpoint:
            self.network.carry(self, tunnel.endpoint, packet)

    def receive(self, source, packet):
        sender, receiver, kind, number, inner = packet
        now = self.network.now
        if now < self.stalled_until:
            self.network.at(self.stalled_until, self.receive, source, packet)
            return
        if not self.is_up or receiver != self.address:
            return
        tunnel = self.tunnels.setdefault(sender, Tunnel())
        if kind == "initiation" and inner > tunnel.timestamp:
            tunnel.initiation, tunnel.last_handshake_sent = 0, now
            tunnel.received, tunnel.timestamp = tunnel.received + 148, inner
            tunnel.endpoint, tunnel.sessions = source, (tunnel.session, number)
            self._transmit(tunnel, (self.address, sender, "response", number, None))
        elif kind == "response" and number == tunnel.initiation:
            tunnel.initiation, tunnel.sessions = 0, (tunnel.session, number)
            tunnel.staged.append(("keepalive",))
            self._accept(sender, source, number)
        elif kind == "data" and number in tunnel.sessions:
            self._accept(sender, source, number)
            self._deliver(sender, *inner)

    def _accept(self, sender, source, number):
        tunnel = self.tunnels[sender]
        tunnel.endpoint, tunnel.unanswered_since = source, None
        tunnel.received += 96
        if number == tunnel.sessions[-1] != tunnel.session:
            tunnel.session, tunnel.handshake = number, self.network.now
            staged, tunnel.staged = tunnel.staged, []
            for inner in staged:
                self.send(sender, inner)

    def _deliver(self, sender, kind, *content):
        if kind in ("request", "reply"):
            hello = replace(content[0], peer=sender)
            self.inbox.append((hello, self.network.now, kind == "reply"))
            if kind == "request" and self.answers_pings:
                self.send(sender, ("reply", hello))
        elif kind == "traffic":
            self.received.setdefault(sender, []).append(self.network.now)
        elif kind == "relay":
            target = f"{_MESH}{content[0] - 52000}"
            if self.peer.allows_relay and target not in self.blocks.not_to:
                tunnel = self.tunnels.get(target, Tunnel())
                self.counts["relayed twice"] += tunnel.endpoint.startswith(_MESH)
                self.send(target, ("relayed", relay_port(SUBNET, sender), content[1]))
        elif kind == "relayed" and content[1][0] not in self.blocks.not_from:
            self.receive(f"{sender}:{content[0]}", content[1])


class Network:
    """`delay` and `loss` are those of one direction between two sites."""

    def __init__(self, seed=0, *, delay=0.01, loss=0.0, skew=0.0):
        self.random = random.Random(seed)
        self.delay, self.loss, self._skew = delay, loss, skew
        self.now = 1000.0
        self.numbers = itertools.count(1)
        self.hosts, self.cuts = [], set()
        self.has_quorum = True
        self.topology = MeshTopology(subnet=SUBNET)
        self._events = []

    def add(self, kind="public", *, router=None, given=None, **fields):
        """Add a host that is `public`, `dual`, `ipv6`, or behind a router of that kind."""
        number = len(self.hosts) + 1
        four, six = f"198.51.100.{number}", f"2001:db8::{number}"
        own = {"public": (four,), "dual": (four, six), "ipv6": (six,)}.get(kind)
        outside = own
        if own is None:
            router = router or Router(kind, four)
            own = (f"192.168.1.{10 + len(router.hosts)}",)
            outside = (router.address,) if router.kind == "one-to-one" else own
        peer = MeshPeer(
            address=f"{_MESH}{number}",
            public_key=f"{_MESH}{number}",
            own_addresses=own,
            given_endpoints=(host_and_port(outside[0], PORT),) if given is None else given,
            **fields,
        )
        host = Host(self, peer, router, self.random.uniform(-self._skew, self._skew))
        if router is not None:
            router.hosts.append(host)
        self.hosts.append(host)
        self.publish()
        return host

    def publish(self):
        """Do what the managers do with the reports."""
        seen = [path for host in self.hosts for path in host.report.seen]
        peers = tuple(
            replace(
                host.peer,
                seen_endpoints=tuple({p.endpoint: 0 for p in seen if p.peer == host.address}),
                direct_peers=tuple(path.peer for path in host.report.seen),
            )
            for host in self.hosts
        )
        if self.has_quorum and peers != self.topology.peers:
            self.topology = MeshTopology(subnet=SUBNET, peers=peers)
            for host in self.running():
                host.decider.set_membership(host.membership(), self.now)

    def running(self):
        return [host for host in self.hosts if host.is_up]

    def boot(self, within=0.0):
        for host in self.hosts:
            host.is_up = False
            self.after(self.random.uniform(0, within), host.boot)
        self.run(within)

    def cut(self, one, other):
        self.cuts |= {(one, other), (other, one)}

    def carry(self, sender, target, packet):
        address = host_of(target)
        own = [a for a in sender.peer.own_addresses if (":" in a) == (":" in address)]
        if not own:
            return
        source = host_and_port(own[0], PORT)
        neighbors = sender.router.hosts if sender.router else ()
        if receiver := next((h for h in neighbors if address in h.peer.own_addresses), None):
            if (sender, receiver) not in self.cuts:
                self.after(0.0005, receiver.receive, source, packet)
        elif self.random.random() >= self.loss:
            if sender.router:
                source = sender.router.outward(sender, target, self.now)
            self.after(self.delay, self._arrive, sender, source, target, packet)

    def _arrive(self, sender, source, target, packet):
        address = host_of(target)
        for host in self.hosts:
            if host.router is None:
                is_for_it = address in host.peer.own_addresses and target.endswith(f":{PORT}")
            else:
                is_for_it = (
                    address == host.router.address
                    and host.router is not sender.router
                    and host.router.inward(target, source, self.now) is host
                )
            if is_for_it and (sender, host) not in self.cuts:
                host.receive(source, packet)

    def at(self, time, action, *arguments):
        heapq.heappush(self._events, (time, next(self.numbers), partial(action, *arguments)))

    def after(self, seconds, action, *arguments):
        self.at(self.now + seconds, action, *arguments)

    def run(self, seconds):
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            self.now, _, action = heapq.heappop(self._events)
            action()
        self.now = end

    def seconds_until(self, condition, limit=60):
        start = self.now
        while not condition():
            assert self.now - start < limit, [host.decider.paths() for host in self.running()]
            self.run(0.05)
        return self.now - start

    def is_connected(self):
        pairs = itertools.permutations(self.running(), 2)
        return all(one.path_to(other).kind != "none" for one, other in pairs)

    def start_traffic(self, sender, receiver, every=0.05):
        if sender.is_up:
            sender.send(receiver.address, ("traffic",))
        pause = every * self.random.uniform(0.5, 1.5)
        self.after(pause, self.start_traffic, sender, receiver, every)

    def longest_gap(self, sender, receiver, seconds):
        """Run, and return the longest time in which none of the sender's traffic arrived."""
        times = receiver.received[sender.address] = [self.now]
        self.run(seconds)
        return max(b - a for a, b in itertools.pairwise([*times, self.now]))

    def count(self, what):
        return sum(host.counts[what] for host in self.hosts)
