"""The network of a sandbox: a bridge, with a veth pair to each host and one to the machine.

The bridge has a namespace of its own, because a Docker on the machine may drop bridged packets
in the machine's namespace. For a host behind NAT, a router namespace takes the host's place on
the bridge. Everything is done with `ip` and `nft`, so users can repeat each step by hand.
Called by `lifecycle`.
"""

import json
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from shoal.cli.sandbox.plan import HOME_NETWORK, HOME_ROUTER_ADDRESS, HostPlan, SandboxPlan
from shoal.model.errors import Internal
from shoal.model.mesh_addresses import MESH_POOLS

NETNS_DIRECTORY = Path("/run/netns")
_WIREGUARD_SOCKETS = Path("/run/wireguard")
_FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")


def _run(*command: str, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True)
    if done.returncode != 0:
        reason = (done.stderr or done.stdout).strip()
        raise Internal(f"`{' '.join(command)}` failed: {reason}")
    return done.stdout


def _batch(lines: list[str], *, netns: str | None = None) -> None:
    inside = ["-n", netns] if netns is not None else []
    _run("ip", *inside, "-batch", "-", stdin="\n".join(lines) + "\n")


def netns_exists(name: str) -> bool:
    return (NETNS_DIRECTORY / name).exists()


def tunnel_sockets(host: HostPlan) -> list[Path]:
    """Return this host's wireguard-go sockets from the directory all hosts share."""
    return list(_WIREGUARD_SOCKETS.glob(f"{host.instance}-*.sock"))


def make_link(plan: SandboxPlan) -> None:
    """Create the sandbox's bridge, and connect the local machine to it."""
    link = plan.link_netns
    _batch(
        [
            f"netns add {link}",
            f"link add {plan.machine_link} type veth peer name machine netns {link}",
            f"address add {plan.machine_address}/24 dev {plan.machine_link}",
            f"link set {plan.machine_link} up",
        ]
    )
    _batch(
        [
            "link set lo up",
            "link add shoal type bridge forward_delay 0 mcast_snooping 0",
            "link set shoal up",
            "link set machine master shoal up",
        ],
        netns=link,
    )


def remove_link(plan: SandboxPlan) -> None:
    """Remove the bridge and interface, even if `make_link` failed halfway."""
    _remove_interface(plan.machine_link)
    remove_netns(plan.link_netns)


def _remove_interface(name: str, *, netns: str | None = None) -> None:
    inside = ["-n", netns] if netns is not None else []
    shown = subprocess.run(["ip", *inside, "link", "show", name], capture_output=True)
    if shown.returncode == 0:
        _run("ip", *inside, "link", "delete", name)


def remove_netns(name: str) -> None:
    if netns_exists(name):
        _run("ip", "netns", "delete", name)


def create_host_network(plan: SandboxPlan, host: HostPlan) -> None:
    """Create the host's namespace, with an address and a veth pair to the bridge.

    Without --uplink there is no default route. So the kernel refuses packets to other networks
    at once, and DNS queries for external names fail within milliseconds.
    """
    if host.is_behind_nat:
        remove_host_network(plan, host)  # the router of an interrupted command
        _connect_to_bridge(plan, host, host.router_netns)
        _create_home(plan, host)
    else:
        _connect_to_bridge(plan, host, host.netns)


def _connect_to_bridge(plan: SandboxPlan, host: HostPlan, netns: str) -> None:
    """Create the namespace that has the host's public address and its port on the bridge."""
    link = plan.link_netns
    _batch([f"netns add {netns}"])
    _batch(
        [
            f"link add {host.name} type veth peer name eth0 netns {netns}",
            f"link set {host.name} master shoal up",
        ],
        netns=link,
    )
    inside = [
        "link set lo up",
        f"link set eth0 address {host.mac}",
        f"address add {host.public_address}/24 dev eth0",
        "link set eth0 up",
    ]
    if plan.uplink:
        inside.append(f"route add default via {plan.machine_address}")
    _batch(inside, netns=netns)


def _create_home(plan: SandboxPlan, host: HostPlan) -> None:
    """Create the host's namespace behind its router, which lets only responses in."""
    router = host.router_netns
    _batch([f"netns add {host.netns}"])
    _batch(
        [
            f"link add lan type veth peer name eth0 netns {host.netns}",
            f"address add {HOME_ROUTER_ADDRESS}/24 dev lan",
            "link set lan up",
        ],
        netns=router,
    )
    _batch(
        [
            "link set lo up",
            f"address add {host.address}/24 dev eth0",
            "link set eth0 up",
            f"route add default via {HOME_ROUTER_ADDRESS}",
        ],
        netns=host.netns,
    )
    _run("ip", "netns", "exec", router, "nft", "-f", "-", stdin=_router_table(plan))
    _run("ip", "netns", "exec", router, "tee", str(_FORWARDING), stdin="1\n")


def _router_table(plan: SandboxPlan) -> str:
    """Return a router's rules. Without an uplink, it rejects other networks at once.

    Source ports are random (symmetric NAT), so two homes never find a direct path by chance.
    """
    known = f"{{ {plan.network}, {HOME_NETWORK} }}"
    no_uplink = f'iifname "lan" ip daddr != {known} reject with icmp type admin-prohibited'
    return f"""table ip router {{
      chain prerouting {{
        type filter hook prerouting priority 0; policy accept;
        iifname "eth0" ct state != {{ established, related }} ct status ! dnat drop
        {"" if plan.uplink else no_uplink}
      }}
      chain postrouting {{
        type nat hook postrouting priority 100; policy accept;
        oifname "eth0" masquerade fully-random
      }}
    }}
    """


def remove_host_network(plan: SandboxPlan, host: HostPlan) -> None:
    """Remove the host's network namespace and everything in it, and its router."""
    if netns_exists(plan.link_netns):
        _remove_interface(host.name, netns=plan.link_netns)
    remove_netns(host.netns)
    if host.is_behind_nat:
        remove_netns(host.router_netns)


def set_cable(plan: SandboxPlan, host: HostPlan, state: str) -> None:
    """Unplug the host's cable (`down`) or plug it in (`up`); the host sees a carrier change."""
    _run("ip", "-n", plan.link_netns, "link", "set", host.name, state)


def cable_is_up(plan: SandboxPlan, host: HostPlan) -> bool:
    shown = subprocess.run(
        ["ip", "-n", plan.link_netns, "-j", "link", "show", host.name], capture_output=True
    )
    if shown.returncode != 0:
        return False
    return "UP" in json.loads(shown.stdout)[0]["flags"]


def _nft_in_link(plan: SandboxPlan, script: str) -> None:
    _run("ip", "netns", "exec", plan.link_netns, "nft", "-f", "-", stdin=script)


def drop_between(plan: SandboxPlan, one: HostPlan, other: HostPlan) -> None:
    """Drop all packets between two hosts, in both directions."""
    restore_between(plan, one, other)
    _nft_in_link(
        plan,
        f"""table bridge cuts {{
          chain forward {{
            type filter hook forward priority 0; policy accept;
            iifname "{one.name}" oifname "{other.name}" drop
            iifname "{other.name}" oifname "{one.name}" drop
          }}
        }}
        """,
    )


def restore_between(plan: SandboxPlan, one: HostPlan, other: HostPlan | None = None) -> None:
    """Restore traffic between two hosts, or between `one` and all hosts."""
    for handle, ends in _dropped_pairs(plan):
        if one.name in ends and (other is None or other.name in ends):
            _nft_in_link(plan, f"delete rule bridge cuts forward handle {handle}\n")


def cut_off_peers(plan: SandboxPlan, host: HostPlan) -> list[str]:
    """Return the names of the hosts that are partitioned from `host`."""
    return sorted(
        {
            end
            for _, ends in _dropped_pairs(plan)
            if host.name in ends
            for end in ends - {host.name}
        }
    )


def _dropped_pairs(plan: SandboxPlan) -> list[tuple[int, frozenset[str]]]:
    return [
        (rule["handle"], frozenset(s["match"]["right"] for s in rule["expr"] if "match" in s))
        for rule in _bridge_rules(plan, "cuts")
    ]


def _bridge_rules(plan: SandboxPlan, table: str) -> list[dict[str, Any]]:
    """Return the rules of a table on the bridge; none if the table does not exist."""
    listed = subprocess.run(
        [
            *("ip", "netns", "exec", plan.link_netns),
            *("nft", "-j", "-a", "list", "chain", "bridge", table, "forward"),
        ],
        capture_output=True,
    )
    if listed.returncode != 0:
        return []
    return [item["rule"] for item in json.loads(listed.stdout)["nftables"] if "rule" in item]


def packet_loss(plan: SandboxPlan) -> dict[str, float]:
    """Return the packet loss percentage by host name, for hosts with loss."""
    comments = (rule["comment"] for rule in _bridge_rules(plan, "loss") if "comment" in rule)
    return {name: float(percent) for name, percent in map(str.split, comments)}


def set_packet_loss(plan: SandboxPlan, host: HostPlan, percent: float) -> None:
    """Drop a random share of the host's packets in both directions; 0 disables it."""
    before = packet_loss(plan)
    if before.get(host.name, 0) != percent:
        _nft_in_link(plan, _loss_table(before | {host.name: percent}))


def _loss_table(percents: Mapping[str, float]) -> str:
    """Return an nftables script for packet loss; the higher of two rates applies."""
    rules = [
        f'{side} "{name}" {action}'
        for name, percent in sorted(percents.items(), key=lambda item: -item[1])
        if percent
        for side in ("iifname", "oifname")
        for action in (
            f"numgen random mod 1000000 <= {max(round(percent * 10000) - 1, 0)} drop",
            f'accept comment "{name} {percent}"',
        )
    ]
    chain = "\n".join(["type filter hook forward priority 0; policy accept;", *rules])
    return f"""table bridge loss
        flush table bridge loss
        table bridge loss {{
          chain forward {{
            {chain}
          }}
        }}
        """


def open_uplink(plan: SandboxPlan) -> str:
    """Enable NAT for the hosts. Return the previous value of ip_forward."""
    before = _FORWARDING.read_text().strip()
    _run("nft", "-f", "-", stdin=_uplink_table(plan))
    _FORWARDING.write_text("1\n")
    return before


def _uplink_table(plan: SandboxPlan) -> str:
    """Return the machine's rules for an uplink.

    The hosts of a mesh try each other's private addresses. Those packets must stay on the
    machine, because its real network may use the same ranges.
    """
    link = f'"{plan.machine_link}"'
    private = ", ".join((HOME_NETWORK, *MESH_POOLS))
    keep_inside = f"""chain forward {{
        type filter hook forward priority 0; policy accept;
        iifname {link} ip saddr != {plan.network} drop
        iifname {link} ip daddr {{ {private} }} reject with icmp type admin-prohibited
      }}"""
    return f"""table ip {plan.nft_table} {{
      {keep_inside if plan.mesh else ""}
      chain postrouting {{
        type nat hook postrouting priority 100; policy accept;
        ip saddr {plan.network} oifname != {link} masquerade
      }}
    }}
    """


def close_uplink(plan: SandboxPlan, *, others: bool) -> None:
    """Remove the sandbox's NAT table, and restore ip_forward if this was the last uplink."""
    listed = subprocess.run(["nft", "list", "table", "ip", plan.nft_table], capture_output=True)
    if listed.returncode == 0:
        _run("nft", "delete", "table", "ip", plan.nft_table)
    if plan.forwarding_was == "0" and not others:
        _FORWARDING.write_text("0\n")
