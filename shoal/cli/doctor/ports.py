"""Check that the host's ports are free or used by Shoal, and report other owners."""

import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from shoal.cli.doctor.finding import CheckedHost, Finding, ok, problem, warning
from shoal.common.cluster.advertise import load_choice
from shoal.common.host.config import HostConfig
from shoal.common.host.ports import (
    AGENT_PORT,
    MANAGER_PORTS,
    VXLAN_PORT,
    Port,
    PortOwner,
    is_free,
    port_owner,
)
from shoal.common.host.supervisor_messages import Pids
from shoal.common.host.swarm_ports import beside_swarm, describe_ports, is_swarm_here


def with_chosen_ports(config: HostConfig) -> HostConfig:
    """Return the configuration with the ports that init or join uses."""
    return beside_swarm(config) if _avoids_swarm(config) else config


def _avoids_swarm(config: HostConfig) -> bool:
    with suppress(OSError, msgspec.MsgspecError):  # other checks judge the state directory
        if chosen := load_choice(config):
            return chosen.beside_swarm
    return is_swarm_here()


def ports(host: CheckedHost) -> Iterable[Finding]:
    """Check that each of Shoal's ports is free or already used by Shoal."""
    if _avoids_swarm(host.config):
        yield ok(describe_ports(host.config))
    ours = own_pids(host.config)
    for port in (*MANAGER_PORTS, AGENT_PORT, VXLAN_PORT):
        number = getattr(host.config, port.setting)
        holder = (
            None if is_free(number, port.socket_type) else port_owner(number, port.socket_type)
        )
        if port is VXLAN_PORT and holder and _has_own_vxlan(host, number):
            yield ok(f"port {number}/udp ({port.purpose}) is held by Shoal's VXLAN device")
        else:
            yield judge(port, number, taken=holder, ours=ours)


def _has_own_vxlan(host: CheckedHost, number: int) -> bool:
    shown = host.run(("ip", "-d", "link", "show", f"{host.config.link_prefix}-x", "up"))
    return shown.status == 0 and f" dstport {number} " in shown.output


def judge(
    port: Port, number: int, *, taken: PortOwner | None, ours: Mapping[int, str]
) -> Finding:
    """Judge whether a port is free or used by our own daemon."""
    udp = port.socket_type == socket.SOCK_DGRAM
    name = f"{number}/{'udp' if udp else 'tcp'} ({port.purpose})"
    if taken is None:
        return ok(f"port {name} is free")
    if taken.pid is not None and taken.pid in ours:
        return ok(f"port {name} is held by this host's {ours[taken.pid]}")
    if taken.pid is None and udp:
        return warning(
            f"port {name} is held by the kernel: a VXLAN device, Shoal's or another's",
            f"check `ip -d link show type vxlan`, or change `{port.setting}` in host.toml",
        )
    return problem(
        f"port {name} is taken by {taken}",
        f"stop that process, or give this host another port (`{port.setting}` in host.toml)",
    )


def own_pids(config: HostConfig) -> Mapping[int, str]:
    """Return the host's running daemons: names by process id."""
    try:
        written = (Path(config.run) / "pids.json").read_bytes()
        pids = msgspec.json.decode(written, type=Pids)
    except FileNotFoundError, NotADirectoryError, msgspec.MsgspecError:
        return {}
    named = {"host": pids.host, "agent": pids.agent, "manager": pids.manager, "etcd": pids.etcd}
    return {pid: name for name, pid in named.items() if pid and Path(f"/proc/{pid}").exists()}
