"""Convert a task that managers assigned to this host into a container request. Pure.

Docker's own executor does the same. Service specs and `docker run` share one format, so a
task's container is inspected, logged and stopped like any other.
"""

from itertools import count
from pathlib import Path

from msgspec.structs import replace

from agent.network.desired_state import GWBRIDGE, Attachment
from shoal.model.apps.lifecycle import is_one_off
from shoal.model.assignment import AssignedTask
from shoal.model.container import ContainerCreate, HostConfig, LogConfig, PortBinding, Ulimit
from shoal.model.formats.addresses import with_link_local_prefix
from shoal.model.host_paths import API_SOCKET_LABEL, API_SOCKETS, bind_source
from shoal.model.ids import ServiceID
from shoal.model.logs.options import usable_options
from shoal.model.run_options import DOMAINNAME, NETWORK, PUBLISH, with_run_options
from shoal.model.services.endpoint_options import (
    DEFAULT_ROUTE,
    INTERFACE_NAME,
    LINK_LOCAL_IPS,
    option_of,
)
from shoal.model.spec.task import ContainerSpec, Limit
from shoal.model.validate.container_settings import extra_hosts

_SECOND = 1_000_000_000


def container_of(task: AssignedTask) -> ContainerCreate:
    """Return the request for a task's container, without the task's labels."""
    spec = task.container
    host = with_run_options(_host_config(task, spec), task.run_options)
    return ContainerCreate(
        image=spec.image,
        hostname=spec.hostname,
        domainname=task.run_options.get(DOMAINNAME, ""),
        user=spec.user,
        env=spec.env or None,
        entrypoint=spec.command or None,
        cmd=spec.args or None,
        working_dir=spec.dir,
        tty=spec.tty,
        open_stdin=spec.open_stdin,
        stdin_once=spec.open_stdin and is_one_off(spec.labels),
        healthcheck=spec.healthcheck,
        stop_signal=spec.stop_signal,
        stop_timeout=_seconds(spec.stop_grace_period),
        exposed_ports={port: {} for port in host.port_bindings},
        host_config=host,
    )


def with_own_sockets(task: AssignedTask, run_directory: Path) -> AssignedTask:
    """Redirect an app's Docker socket bind mount to this agent's socket."""
    if API_SOCKET_LABEL not in task.labels:
        return task
    mounts = tuple(
        replace(mount, source=str(run_directory / name))
        if (name := API_SOCKETS.get(bind_source(mount)))
        else mount
        for mount in task.container.mounts
    )
    return replace(task, container=replace(task.container, mounts=mounts))


def attachments_of(task: AssignedTask) -> tuple[Attachment, ...]:
    """Return a task's networks: cluster networks in order, then the gateway.

    Empty if the task uses the host's or another task's network. A task that publishes host
    ports or has no other network always gets the gateway network; for other tasks,
    `agent.network` decides per service.
    """
    if task.host_network or NETWORK in task.run_options:
        return ()
    publishes = bool(task.ports) or PUBLISH in task.run_options
    service = ServiceID("") if publishes or not task.networks else task.service_id
    chosen = [option_of(network.driver_opts, INTERFACE_NAME) for network in task.networks]
    # Name the other interfaces here too, or one of them might take a requested `eth0`.
    free = (f"eth{n}" if any(chosen) else "" for n in count() if f"eth{n}" not in chosen)
    return (
        *(
            Attachment(
                network=network.network_id,
                addresses=network.addresses,
                mac=network.mac,
                aliases=network.aliases,
                link_local=tuple(
                    map(
                        with_link_local_prefix,
                        option_of(network.driver_opts, LINK_LOCAL_IPS).split(),
                    )
                ),
                interface=name or next(free),
                is_default_route=option_of(network.driver_opts, DEFAULT_ROUTE) == "true",
            )
            for network, name in zip(task.networks, chosen, strict=True)
        ),
        Attachment(network=GWBRIDGE, service=service),
    )


def _host_config(task: AssignedTask, spec: ContainerSpec) -> HostConfig:
    limits = task.resources.limits if task.resources is not None else None
    limits = limits or Limit()
    dns = spec.dns_config
    driver = task.log_driver
    return HostConfig(
        network_mode="host" if task.host_network else "default",
        nano_cpus=limits.nano_cpus,
        memory=limits.memory_bytes,
        memory_swap=_memory_and_swap(task, limits),
        memory_swappiness=task.resources.memory_swappiness if task.resources else None,
        pids_limit=limits.pids or None,
        mounts=spec.mounts,
        init=spec.init,
        readonly_rootfs=spec.read_only,
        group_add=spec.groups or None,
        cap_add=spec.capability_add or None,
        cap_drop=spec.capability_drop or None,
        sysctls=spec.sysctls,
        ulimits=tuple(
            Ulimit(name=ulimit.name, soft=ulimit.soft, hard=ulimit.hard)
            for ulimit in spec.ulimits
        )
        or None,
        oom_score_adj=spec.oom_score_adj,
        extra_hosts=tuple(entry for line in spec.hosts for entry in extra_hosts(line)) or None,
        dns=dns.nameservers if dns is not None else (),
        dns_search=dns.search if dns is not None else (),
        dns_options=dns.options if dns is not None else (),
        security_opt=_security_options(spec),
        log_config=LogConfig(
            type=driver.name if driver is not None else "",
            config=usable_options(driver.options) if driver is not None else {},
        ),
        port_bindings={
            _port_key(port.target_port, port.protocol): (
                PortBinding(host_port=str(port.published_port or "")),
            )
            for port in task.ports
        },
    )


def _memory_and_swap(task: AssignedTask, limits: Limit) -> int:
    """Return Docker's memory-plus-swap limit. A spec has swap alone; -1 means no limit."""
    swap = task.resources.swap_bytes if task.resources is not None else None
    if swap is None or not limits.memory_bytes:
        return 0
    return -1 if swap < 0 else limits.memory_bytes + swap


def _security_options(spec: ContainerSpec) -> tuple[str, ...] | None:
    privileges = spec.privileges
    if privileges is None:
        return None
    found = []
    if privileges.no_new_privileges:
        found.append("no-new-privileges")
    if privileges.seccomp is not None and privileges.seccomp.mode == "unconfined":
        found.append("seccomp=unconfined")
    if privileges.seccomp is not None and privileges.seccomp.mode == "custom":
        found.append("seccomp=" + privileges.seccomp.profile.decode())
    if privileges.app_armor is not None and privileges.app_armor.mode == "disabled":
        found.append("apparmor=unconfined")
    return tuple(found) or None


def _seconds(nanoseconds: int | None) -> int | None:
    """Return whole seconds, rounded up so that a grace period is never shortened."""
    return None if nanoseconds is None else -(-nanoseconds // _SECOND)


def _port_key(port: int, protocol: str) -> str:
    return f"{port}/{protocol or 'tcp'}"
