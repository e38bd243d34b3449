"""Containers in Docker's JSON: `docker inspect`, and the entries of `docker ps`. Pure.

Settings are shown as the user gave them. Runtime values (addresses, ports, mounts, state) come
from the record.
"""

from datetime import datetime, timedelta
from typing import Any

import msgspec
from msgspec.structs import replace

from agent.engine.health.health_check import Health
from agent.engine.networks import network_settings, published_ports
from agent.engine.networks.network_settings import KnownNetworks
from agent.engine.records import Record

NEVER = "0001-01-01T00:00:00Z"


class ContainerView(msgspec.Struct, frozen=True, kw_only=True):
    """Everything the API shows about a container: its record plus runtime details.

    Attributes:
        execs: ids of execs that have not ended.
        default_cgroup_parent: the cgroup parent that is shown as "".
        directory: the container's directory on the host.
        files: the directory of its hosts, hostname and resolv.conf.
        links: its links to other containers.
        aliases: the names by which other containers link to it.
    """

    record: Record
    health: Health | None
    execs: tuple[str, ...]
    default_cgroup_parent: str
    directory: str
    files: str
    networks: KnownNetworks
    links: tuple[str, ...] = ()
    aliases: tuple[str, ...] = ()


def format_time(at: datetime | None) -> str:
    """Return a time in RFC 3339 with nanoseconds, as Go writes it."""
    if at is None:
        return NEVER
    text = f"{at:%Y-%m-%dT%H:%M:%S}.{at.microsecond * 1000:09d}".rstrip("0").rstrip(".")
    return text + "Z"


def inspect(view: ContainerView) -> dict[str, Any]:
    """Return the response to `GET /containers/x/json`."""
    record, state = view.record, view.record.state
    root = f"{view.directory}/fs"
    started = state.started_at is not None
    command = record.command
    return {
        "Id": record.id,
        "Created": format_time(record.created_at),
        "Path": command[0] if command else "",
        "Args": list(command[1:]),
        "State": _state(view),
        "Image": record.image_id,
        "ResolvConfPath": f"{view.files}/resolv.conf" if started else "",
        "HostnamePath": f"{view.files}/hostname" if started else "",
        "HostsPath": f"{view.files}/hosts" if started else "",
        "LogPath": f"{view.directory}/log",
        "Name": f"/{record.name}",
        "RestartCount": record.restart_count,
        "Driver": "overlay2",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": record.apparmor_profile,
        "ExecIDs": list(view.execs) or None,
        "HostConfig": _host_config(view) | {"Links": list(view.links) or None},
        "GraphDriver": {
            "Data": {
                "ID": record.id,
                "MergedDir": f"{root}/merged",
                "UpperDir": f"{root}/upper",
                "WorkDir": f"{root}/work",
            },
            "Name": "overlay2",
        },
        "Mounts": mounts(record),
        "Config": _config(record),
        "NetworkSettings": _network_settings(view),
    }


def list_entry(view: ContainerView, now: datetime) -> dict[str, Any]:
    """Return an entry of `GET /containers/json`."""
    record = view.record
    config = record.config
    return {
        "Id": record.id,
        "Names": [f"/{record.name}", *view.aliases],
        "Image": config.image,
        "ImageID": record.image_id,
        "Command": " ".join(_quoted(word) for word in record.command),
        "Created": int(record.created_at.timestamp()),
        "Ports": published_ports.ports_json(config, record.endpoint),
        "Labels": dict(config.labels),
        "State": record.state.status,
        "Status": status(record, view.health, now),
        "HostConfig": _host_config_summary(record),
        "NetworkSettings": {"Networks": network_settings.networks_json(record, view.networks)},
        "Mounts": mounts(record),
    }


def _host_config_summary(record: Record) -> dict[str, Any]:
    host = record.host_config
    annotations = {"Annotations": dict(host.annotations)} if host.annotations else {}
    return {"NetworkMode": host.network_mode, **annotations}


def status(record: Record, health: Health | None, now: datetime) -> str:
    """Return the text for `docker ps`: `Up 5 minutes (healthy)`, `Exited (0) 2 hours ago`."""
    state = record.state
    if state.running and state.started_at is not None:
        text = f"Up {_human_duration(now - state.started_at)}"
        if state.status == "paused":
            return text + " (Paused)"
        if health is None:
            return text
        return text + (
            " (health: starting)" if health.status == "starting" else f" ({health.status})"
        )
    ended = _human_duration(now - state.finished_at) if state.finished_at else ""
    match state.status:
        case "restarting":
            return f"Restarting ({state.exit_code}) {ended} ago"
        case "removing":
            return "Removal In Progress"
        case "dead":
            return "Dead"
        case "created":
            return "Created"
        case _:
            return f"Exited ({state.exit_code}) {ended} ago" if ended else "Created"


def _state(view: ContainerView) -> dict[str, Any]:
    state = view.record.state
    shape: dict[str, Any] = {
        "Status": state.status,
        "Running": state.running or state.status == "restarting",
        "Paused": state.status == "paused",
        "Restarting": state.status == "restarting",
        "OOMKilled": state.oom_killed,
        "Dead": state.status == "dead",
        "Pid": state.pid,
        "ExitCode": state.exit_code,
        "Error": state.error,
        "StartedAt": format_time(state.started_at),
        "FinishedAt": format_time(state.finished_at),
    }
    if view.health is not None:
        shape["Health"] = {
            "Status": view.health.status,
            "FailingStreak": view.health.failing_streak,
            "Log": [
                {
                    "Start": format_time(probe.start),
                    "End": format_time(probe.end),
                    "ExitCode": probe.exit_code,
                    "Output": probe.output,
                }
                for probe in view.health.log
            ],
        }
    return shape


def _config(record: Record) -> dict[str, Any]:
    shape: dict[str, Any] = msgspec.to_builtins(record.config)
    shape["Env"] = shape.get("Env") or []
    return shape


def _host_config(view: ContainerView) -> dict[str, Any]:
    host = view.record.host_config
    shape: dict[str, Any] = msgspec.to_builtins(replace(host, port_bindings={}))
    # One at a time: there may be 65,535, and a single call would block all threads.
    shape["PortBindings"] = {
        key: msgspec.to_builtins(bindings) for key, bindings in host.port_bindings.items()
    }
    if shape["CgroupParent"] == view.default_cgroup_parent:
        shape["CgroupParent"] = ""
    for key in ("BlkioWeightDevice", "BlkioDeviceReadBps", "BlkioDeviceWriteBps"):
        shape.setdefault(key, [])
    for key in ("BlkioDeviceReadIOps", "BlkioDeviceWriteIOps"):
        shape.setdefault(key, [])
    return shape


def mounts(record: Record) -> list[dict[str, Any]]:
    """Return the container's mounts, including a tmpfs only if it came from `--mount`."""
    in_memory = [
        {
            "Type": "tmpfs",
            "Source": "",
            "Destination": mount.target,
            "Mode": "",
            "RW": not mount.read_only,
            "Propagation": "",
        }
        for mount in record.host_config.mounts
        if mount.type == "tmpfs"
    ]
    return [*(_mount(mount) for mount in record.mounts), *in_memory]


def _mount(mount: Any) -> dict[str, Any]:
    shape: dict[str, Any] = msgspec.to_builtins(mount)
    shape.setdefault("RW", True)
    for own in ("Image", "Subpath"):
        shape.pop(own, None)
    return shape


def _network_settings(view: ContainerView) -> dict[str, Any]:
    record = view.record
    endpoint = record.endpoint if record.state.running else None
    bridge = network_settings.bridge_interface(record, view.networks)
    return {
        "Bridge": "",
        "SandboxID": record.id if endpoint else "",
        "SandboxKey": f"/proc/{record.state.pid}/ns/net" if endpoint else "",
        "Ports": published_ports.ports_by_key(record.config, endpoint) if endpoint else {},
        "HairpinMode": False,
        "LinkLocalIPv6Address": "",
        "LinkLocalIPv6PrefixLen": 0,
        "SecondaryIPAddresses": None,
        "SecondaryIPv6Addresses": None,
        "EndpointID": record.id if bridge.addresses else "",
        "Gateway": bridge.gateway,
        "GlobalIPv6Address": "",
        "GlobalIPv6PrefixLen": 0,
        "IPAddress": bridge.ipv4,
        "IPPrefixLen": bridge.prefix_length,
        "IPv6Gateway": "",
        "MacAddress": bridge.mac,
        "Networks": network_settings.networks_json(record, view.networks),
    }


def _quoted(word: str) -> str:
    return f"'{word}'" if " " in word else word


def _human_duration(length: timedelta) -> str:
    """Return a duration in words, like HumanDuration of Docker's go-units."""
    seconds = int(length.total_seconds())
    if seconds < 1:
        return "Less than a second"
    if seconds == 1:
        return "1 second"
    if seconds < 60:
        return f"{seconds} seconds"
    minutes, hours = seconds // 60, round(seconds / 3600)
    if minutes == 1:
        return "About a minute"
    if minutes < 60:
        return f"{minutes} minutes"
    if hours == 1:
        return "About an hour"
    if hours < 48:
        return f"{hours} hours"
    days = hours // 24
    for size, unit in ((14, 0), (60, 7), (730, 30)):
        if days < size:
            return f"{days} days" if not unit else _weeks_or_months(days // unit, unit)
    return f"{days // 365} years"


def _weeks_or_months(count: int, unit: int) -> str:
    return f"{count} weeks" if unit == 7 else f"{count} months"
