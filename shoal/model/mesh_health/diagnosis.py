"""Names what is wrong in a mesh: one finding for each cause, the worst first."""

from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Sequence

from shoal.model.api.mesh import MemberStatus, MeshStatus
from shoal.model.formats.wording import first_names
from shoal.model.mesh import MESH_MTU, MeshPeer
from shoal.model.mesh_health.exposure import (
    expected_endpoints,
    forwarded_endpoints,
    lan_endpoints,
)
from shoal.model.mesh_health.findings import (
    FindingKind,
    FindingLevel,
    MeshFinding,
    listed_pairs,
    listed_peers,
    names_of,
)
from shoal.model.mesh_health.pairs import Pair, name_of_peer, pairs_of
from shoal.model.mesh_health.relays import relay_findings, unrelayed_pairs

_RANKS: dict[str, int] = {name: rank for rank, name in enumerate((*FindingLevel, *FindingKind))}
_IPV4_OVERHEAD, _IPV6_OVERHEAD = 60, 80
_NAMED_ENDPOINTS = 3
_Group = tuple[MeshPeer, list[Pair]]


def diagnose_mesh(status: MeshStatus) -> list[MeshFinding]:
    """Return the findings. Pairs of which neither end reports a path count as working."""
    broken = [member for member in status.members if member.error and not member.is_silent]
    members = [m for m in status.members if m.peer.node_id and m not in broken]
    findings, pairs = [_device_error(member) for member in broken], pairs_of(members)
    without_path, open_hosts = _without_path(members, pairs), _proven_open(pairs)
    peers = [member.peer for member in members]
    for member in without_path:
        own = [pair for pair in pairs if pair.includes(member.peer)]
        if own:
            findings.append(_cut_off_finding(member, own, open_hosts))
            pairs = [pair for pair in pairs if not pair.includes(member.peer)]
    # A TLS handshake does not pass an MTU hole, which therefore explains a silent agent.
    explained = {member.peer.address for member in without_path}
    explained |= {end.address for pair in pairs if pair.has_mtu_hole for end in pair.ends}
    findings += (
        _silent_agent(m) for m in members if m.error and m.peer.address not in explained
    )
    unrelayed = unrelayed_pairs(peers, pairs)
    findings += (
        _relay_drops(*group) for group in _by_host(list(unrelayed), unrelayed.__getitem__)
    )
    pairs = [pair for pair in pairs if pair.kind != "none" or pair not in unrelayed]
    findings += _of_indirect(
        [p for p in pairs if p.kind == "none" or (p.kind == "relayed" and p.direct_failed)]
    )
    findings += (_mtu_hole(*group) for group in _by_host(_narrow(pairs), lambda p: p.ends))
    findings += relay_findings(peers, pairs)
    if slow := [member.peer for member in members if member.is_userspace]:
        findings.append(_userspace(slow))
    return sorted(findings, key=lambda found: (_RANKS[found.level], _RANKS[found.kind]))


def _device_error(member: MemberStatus) -> MeshFinding:
    return MeshFinding(
        kind=FindingKind.DEVICE,
        level=FindingLevel.ERROR,
        address=member.peer.address,
        hosts=names_of([member.peer]),
        title=f"The WireGuard device of {name_of_peer(member.peer)} does not work",
        remedy=member.error,
    )


def _silent_agent(member: MemberStatus) -> MeshFinding:
    return MeshFinding(
        kind=FindingKind.SILENT_AGENT,
        level=FindingLevel.WARNING,
        address=member.peer.address,
        hosts=names_of([member.peer]),
        title=f"The agent of {name_of_peer(member.peer)} does not report its paths",
        effect=f"The error is: {member.error}",
        remedy="Run `shoal doctor` on that host: Shoal may have stopped there, or a firewall"
        " may drop the traffic on the mesh's interface",
    )


def _userspace(hosts: Sequence[MeshPeer]) -> MeshFinding:
    return MeshFinding(
        kind=FindingKind.USERSPACE,
        level=FindingLevel.NOTE,
        address=hosts[0].address,
        hosts=names_of(hosts),
        title=f"The kernel has no WireGuard on {listed_peers(hosts)}",
        effect="The slower wireguard-go runs the mesh there",
    )


def _without_path(members: Sequence[MemberStatus], pairs: Sequence[Pair]) -> list[MemberStatus]:
    """Return the hosts that no other host reaches, those with the most failed paths first."""
    failed = Counter(end.address for p in pairs if p.kind == "none" for end in p.ends)
    linked = {end.address for pair in pairs if pair.kind != "none" for end in pair.ends}
    found = [
        member
        for member in members
        if (count := failed[member.peer.address]) and member.peer.address not in linked
        if member.is_silent or count == len(members) - 1
    ]
    return sorted(
        found, key=lambda m: (-failed[m.peer.address], not m.is_silent, m.peer.is_manager)
    )


def _proven_open(pairs: Sequence[Pair]) -> set[str]:
    """Return the hosts that a host behind NAT reaches directly, which needs an open port."""
    return {
        end.address
        for pair in pairs
        if pair.kind == "direct"
        for end in pair.ends
        if _any_endpoints(end, pair.other(end)) and not _any_endpoints(pair.other(end), end)
    }


def _cut_off_finding(
    member: MemberStatus, pairs: Sequence[Pair], open_hosts: Container[str]
) -> MeshFinding:
    """Explain a host without any path. Only hosts that are not behind NAT need an open port."""
    host, name = member.peer, name_of_peer(member.peer)
    others = [pair.other(host) for pair in pairs]
    listening = [host]
    if not any(_any_endpoints(host, other) for other in others):
        listening = [other for other in others if _any_endpoints(other, host)] or listening
    closed = [peer for peer in listening if peer.address not in open_hosts]
    causes = [f"UDP {_ports_of(closed)} of {listed_peers(closed)} is closed"] if closed else []
    causes.append(f"the network of {name} blocks outgoing UDP")
    if member.is_silent:
        effect = f"Either {name} is off, or {', or '.join(causes)}"
    else:
        tried = [endpoint for path in member.paths for endpoint in path.tried]
        effect = (
            f"No answer comes from {first_names(tried, _NAMED_ENDPOINTS) or 'any of them'}."
            f" Either {', or '.join(causes)}, or the other hosts are off"
        )
    steps = (
        f"Check that {name} is up, and run `shoal doctor` there" if member.is_silent else "",
        _how_to_open(closed) if closed else "",
        f"If IP addresses have changed, run `shoal node repair USER@HOST` for {name}",
    )
    return MeshFinding(
        kind=FindingKind.UNREACHABLE if member.is_silent else FindingKind.NO_PATH,
        level=FindingLevel.ERROR,
        address=host.address,
        hosts=names_of((host, *others)),
        title=f"Node {name} has no path to {listed_peers(others)}",
        effect=effect,
        remedy=". ".join(filter(None, steps)),
    )


def _relay_drops(relay: MeshPeer, pairs: Sequence[Pair]) -> MeshFinding:
    name = name_of_peer(relay)
    ends = {end.address: end for pair in pairs for end in pair.ends}
    return MeshFinding(
        kind=FindingKind.NO_PATH,
        level=FindingLevel.ERROR,
        address=relay.address,
        hosts=names_of((relay, *ends.values())),
        title=f"There is no path between {listed_pairs(pairs)}",
        effect=f"The relay {name} reaches both, but does not pass their packets on",
        remedy=f"If this lasts, run `shoal doctor` on {name}: a firewall there may drop"
        " forwarded packets, or IP forwarding is off",
    )


def _ports_of(hosts: Sequence[MeshPeer]) -> str:
    return f"port {' or '.join(map(str, sorted({host.port for host in hosts})))}"


def _how_to_open(hosts: Sequence[MeshPeer]) -> str:
    port = f"{hosts[0].port if len({host.port for host in hosts}) == 1 else 'PORT'}/udp"
    return (
        f"Allow incoming UDP {_ports_of(hosts)} on {listed_peers(hosts)}: in the provider's"
        f" firewall, and with `ufw allow {port}` or `firewall-cmd --permanent"
        f" --add-port={port} && firewall-cmd --reload`"
    )


def _of_indirect(pairs: Sequence[Pair]) -> Iterator[MeshFinding]:
    """Explain the pairs without a direct path, by closed ports as far as possible."""
    closed = _by_host(pairs, lambda pair: _ends_with(pair, _open_endpoints))
    yield from (_closed_port(*group) for group in closed)
    rest = [pair for pair in pairs if not _ends_with(pair, _open_endpoints)]
    unconnected = [pair for pair in rest if pair.kind == "none"]
    yield from (_no_path(*group) for group in _by_host(unconnected, lambda pair: pair.ends))
    relayed = [pair for pair in rest if pair.kind == "relayed"]
    for group in _by_host(relayed, lambda pair: _ends_with(pair, forwarded_endpoints)):
        yield _behind_nat(*group)


def _open_endpoints(target: MeshPeer, source: MeshPeer) -> list[str]:
    return expected_endpoints(target, source) or lan_endpoints(target, source)


def _any_endpoints(target: MeshPeer, source: MeshPeer) -> list[str]:
    return _open_endpoints(target, source) or forwarded_endpoints(target, source)


def _ends_with(
    pair: Pair, endpoints: Callable[[MeshPeer, MeshPeer], list[str]]
) -> list[MeshPeer]:
    return [end for end in pair.ends if endpoints(end, pair.other(end))]


def _by_host(
    pairs: Sequence[Pair], suspects: Callable[[Pair], Iterable[MeshPeer]]
) -> Iterator[_Group]:
    """Group pairs under the fewest hosts, each a suspect of all pairs in its group."""
    left = [(pair, {host.address: host for host in suspects(pair)}) for pair in pairs]
    while counts := Counter(address for _, hosts in left for address in hosts):
        ((address, _),) = counts.most_common(1)
        group = [(pair, hosts[address]) for pair, hosts in left if address in hosts]
        yield group[0][1], [pair for pair, _ in group]
        left = [(pair, hosts) for pair, hosts in left if address not in hosts]


def _closed_port(host: MeshPeer, pairs: Sequence[Pair]) -> MeshFinding:
    name, others = name_of_peer(host), [pair.other(host) for pair in pairs]
    endpoints = dict.fromkeys(e for other in others for e in _open_endpoints(host, other))
    is_cut = any(pair.kind == "none" for pair in pairs)
    also_closed = [other for other in others if _open_endpoints(other, host)]
    remedy = _how_to_open([host])
    if also_closed:
        remedy += f". Check {listed_peers(also_closed)} too: neither direction works"
    if not is_cut:
        remedy += ". The hosts then find the direct path within a few minutes"
    return MeshFinding(
        kind=FindingKind.CLOSED_PORT,
        level=FindingLevel.ERROR if is_cut else FindingLevel.WARNING,
        address=host.address,
        hosts=names_of((host, *others)),
        title=f"UDP port {host.port} of {name} is closed to {listed_peers(others)}",
        effect=f"No answer comes from {first_names(list(endpoints), _NAMED_ENDPOINTS)}, "
        + ("and no relay connects them" if is_cut else "so their traffic goes through a relay"),
        remedy=remedy,
    )


def _no_path(host: MeshPeer, pairs: Sequence[Pair]) -> MeshFinding:
    name, others = name_of_peer(host), [pair.other(host) for pair in pairs]
    return MeshFinding(
        kind=FindingKind.NO_PATH,
        level=FindingLevel.ERROR,
        address=host.address,
        hosts=names_of((host, *others)),
        title=f"Node {name} has no path to {listed_peers(others)}",
        effect="They do not reach each other directly, and no relay reaches both",
        remedy=f"Open or forward UDP port {host.port} to {name}, or add a host that both can"
        " reach (`shoal node add USER@HOST`). Between an IPv4 and an IPv6-only host, that"
        " relay needs both",
    )


def _behind_nat(host: MeshPeer, pairs: Sequence[Pair]) -> MeshFinding:
    name, others = name_of_peer(host), [pair.other(host) for pair in pairs]
    endpoints = dict.fromkeys(e for other in others for e in forwarded_endpoints(host, other))
    return MeshFinding(
        kind=FindingKind.BEHIND_NAT,
        level=FindingLevel.NOTE,
        address=host.address,
        hosts=names_of((host, *others)),
        title=f"Node {name} is behind NAT and does not answer {listed_peers(others)} at"
        f" {first_names(list(endpoints), _NAMED_ENDPOINTS)}",
        effect="That is normal at home: a relay carries their traffic",
        remedy=f"For a direct path, open UDP port {host.port} in the provider's firewall, or"
        " forward it in the router",
    )


def _narrow(pairs: Sequence[Pair]) -> list[Pair]:
    """Return the pairs with an MTU hole, except where the path to their relay has it."""
    narrow = [pair for pair in pairs if pair.has_mtu_hole]
    legs = {frozenset(names_of(pair.ends)) for pair in narrow if pair.kind == "direct"}
    return [
        pair
        for pair in narrow
        if not any(frozenset((end, pair.relay)) in legs for end in names_of(pair.ends))
    ]


def _mtu_hole(host: MeshPeer, pairs: Sequence[Pair]) -> MeshFinding:
    name, others = name_of_peer(host), [pair.other(host) for pair in pairs]
    mtu = min(pair.mtu for pair in pairs)
    relays = first_names(sorted({pair.relay for pair in pairs if pair.relay}), _NAMED_ENDPOINTS)
    remedy = (
        "Allow IP fragments and ICMP (fragmentation needed, packet too big) in the firewalls"
        f" between them, or let the path carry {MESH_MTU + _IPV4_OVERHEAD} bytes"
        f" ({MESH_MTU + _IPV6_OVERHEAD} over IPv6). "
    )
    if relays:
        remedy += f"`shoal doctor` on the relay {relays} shows which part of the path has it"
    else:  # a lower MTU on the interface would drop the large packets of other peers
        remedy += (
            "If only ICMP is blocked, set the MTU of the route on both ends:"
            f" `ip route add PEER_IP via GATEWAY mtu {mtu + _IPV4_OVERHEAD}`"
        )
    return MeshFinding(
        kind=FindingKind.MTU_HOLE,
        level=FindingLevel.ERROR,
        address=host.address,
        hosts=names_of((host, *others)),
        title=f"The path between {name} and {listed_peers(others)} has an MTU hole",
        effect=f"Packets of {mtu} bytes pass, but the mesh needs {MESH_MTU}: small requests"
        " work, and large transfers hang",
        remedy=remedy,
    )
