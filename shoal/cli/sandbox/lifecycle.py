"""Implements `shoal sandbox up|down|start|stop|reboot|kill|link`, under the sandbox's lock.

`kill` without a daemon name simulates a power cut: it unplugs the host, kills its processes,
removes its namespaces and mounts, and empties its run directory. The state directory stays, so
`start` acts like a reboot. `down` cuts the power of all hosts and removes everything else.
Called by `command`.
"""

import shutil
import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec

from shoal.cli.sandbox import (
    boot,
    cgroups,
    cluster,
    mounts,
    network,
    processes,
    replication,
    reset_button,
)
from shoal.cli.sandbox.plan import (
    HostPlan,
    Layout,
    SandboxPlan,
    check_behind_nat,
    check_name,
    check_path_length,
    check_size,
)
from shoal.cli.sandbox.registry import Registry, machine_lock, sandbox_lock
from shoal.common.host.boots import host_boot_id, is_sandbox_host
from shoal.common.host.supervisor_messages import (
    STOP_CONTAINERS_FILE,
)
from shoal.common.linux.deep_trees import remove_deep_tree
from shoal.model.errors import AlreadyExists, FailedPrecondition, InvalidArgument, Unavailable
from shoal.model.shutdowns import MAX_STOP_CONTAINERS_SECONDS
lazy from shoal.cli.sandbox import mesh_cluster

BOOT_SECONDS = 60
STOP_SECONDS = 40
SHUTDOWN_SECONDS = MAX_STOP_CONTAINERS_SECONDS + 300
"""As long as systemd waits. The daemons' own limits are shorter."""

Say = Callable[[str], None]


class Lifecycle:
    """Manages the sandboxes of one registry. Progress messages go to `say`."""

    def __init__(self, registry: Registry, say: Say) -> None:
        self._registry = registry
        self._say = say

    def up(self, name: str, layout: Layout, *, bare: bool) -> SandboxPlan:
        """Create the sandbox unless it exists; roll back on failure."""
        check_name(name)
        check_size(layout.managers, layout.workers)
        check_behind_nat(layout)
        check_path_length(self._registry.base, name)
        with sandbox_lock(name):
            plan = self._registry.find(name)
            if plan is not None:
                self._check_same(plan, layout)
                return plan
            replication.provide_program(self._say)
            plan = self._reserve_subnet(name, layout)
            try:
                self._start_hosts(plan, bare=bare)
            except BaseException:
                self._say(f"startup failed; removing sandbox {name}")
                self._remove(plan)
                raise
        return plan

    def down(self, name: str) -> bool:
        """Remove the sandbox completely. Return False if there is none."""
        check_name(name)
        with sandbox_lock(name):
            plan = self._registry.find(name)
            if plan is not None:
                self._remove(plan)
        return plan is not None

    def start(self, name: str, host_name: str) -> None:
        """Boot a host that is off, or start its daemons if they were stopped."""
        with sandbox_lock(name):
            plan = self._registry.get(name)
            host = plan.host(host_name)
            if processes.supervisor(host) is not None:
                self._say(f"{host.name} is already running")
                return
            self._boot(plan, host)
        boot.wait_until_up(host, BOOT_SECONDS)

    def _boot(self, plan: SandboxPlan, host: HostPlan) -> None:
        self._kill_orphans(host)
        if not network.netns_exists(plan.link_netns):
            with machine_lock():
                self._make_link(plan)
        if not network.netns_exists(host.netns):
            network.create_host_network(plan, host)
        boot.start_daemons(plan, host)

    def reboot(self, name: str, host_name: str, *, stays_off: bool = False) -> None:
        """Shut a host down as a machine does, and boot it again.

        The lock is free while the daemons stop, so that other hosts can shut down or fail.
        """
        with sandbox_lock(name):
            host = self._registry.get(name).host(host_name)
            if not network.netns_exists(host.netns):
                raise FailedPrecondition(
                    f"{host.name} is off; `shoal sandbox start {host.name} --name {name}`"
                    " boots it"
                )
            ending = _boot_of(host)
            (host.run / STOP_CONTAINERS_FILE).touch()
            if (pid := processes.supervisor(host)) is not None:
                processes.send_signal(pid, signal.SIGTERM)
        if pid is not None and not processes.wait_until_ended([pid], SHUTDOWN_SECONDS):
            self._say(f"the daemons of {host.name} did not stop; cutting its power")
        with sandbox_lock(name):
            plan = self._registry.get(name)
            if not network.netns_exists(host.netns) and not stays_off:
                raise Unavailable(
                    f"{host.name} lost its power while it shut down; `shoal sandbox start"
                    f" {host.name} --name {name}` boots it"
                )
            if stays_off or _boot_of(host) == ending:  # else another command has rebooted it
                self._cut_power(plan, host)
                if stays_off:
                    return
                self._boot(plan, host)
        boot.wait_until_up(host, BOOT_SECONDS)

    def stop(self, name: str, host_name: str) -> None:
        """Stop the daemons gracefully. Containers keep running."""
        with sandbox_lock(name):
            host = self._registry.get(name).host(host_name)
            pid = processes.supervisor(host)
            if pid is None:
                self._say(f"the daemons of {host.name} are not running")
                return
            every = {pid, *processes.daemons(host).values()}
            processes.send_signal(pid, signal.SIGTERM)
            if not processes.wait_until_ended(every, STOP_SECONDS):
                raise Unavailable(
                    f"the daemons of {host.name} did not stop within {STOP_SECONDS} s; run"
                    f" `shoal sandbox kill {host.name} daemons` to kill them"
                )

    def kill(self, name: str, host_name: str, what: str) -> None:
        """Kill the daemon `what`, all for "daemons", or cut the host's power for ""."""
        with sandbox_lock(name):
            plan = self._registry.get(name)
            host = plan.host(host_name)
            if not what:
                self._silence(plan, host)
                self._cut_power(plan, host)
                return
            running = processes.daemons(host)
            if (pid := processes.supervisor(host)) is not None:
                running = {"host": pid} | running
            victims = running if what == "daemons" else _only(running, what)
            if not victims:
                noun = "no daemons" if what == "daemons" else f"no {what}"
                raise FailedPrecondition(f"{noun} of {host.name} runs")
            for pid in victims.values():  # host process first: it restarts the others
                processes.send_signal(pid, signal.SIGKILL)
            every = running.values() if what in ("host", "daemons") else victims.values()
            if not processes.wait_until_ended(every, 10):
                raise Unavailable(f"daemons of {host.name} outlived SIGKILL by 10 s")

    def link(self, name: str, host_name: str, action: str, peer_name: str | None) -> None:
        """Set a host's link `down`, `up` (clearing faults), or `drop` a peer's packets."""
        if (action == "drop") != (peer_name is not None):
            raise InvalidArgument("`link HOST drop PEER` names a peer; `up` and `down` do not")
        with sandbox_lock(name):
            plan, host = self._host_with_link(name, host_name)
            if peer_name is not None:
                peer = plan.host(peer_name)
                if peer == host:
                    raise InvalidArgument(f"{host.name} cannot be cut off from itself")
                network.drop_between(plan, host, peer)
                return
            network.set_cable(plan, host, action)
            if action == "up":
                network.restore_between(plan, host)
                network.set_packet_loss(plan, host, 0)

    def lose_packets(self, name: str, host_name: str, percent: float) -> None:
        """Drop a random share of the packets to and from the host."""
        with sandbox_lock(name):
            network.set_packet_loss(*self._host_with_link(name, host_name), percent)

    def _host_with_link(self, name: str, host_name: str) -> tuple[SandboxPlan, HostPlan]:
        plan = self._registry.get(name)
        host = plan.host(host_name)
        if not network.netns_exists(host.netns):
            raise FailedPrecondition(f"{host.name} is off and has no link; start it first")
        return plan, host

    def show(self, host: HostPlan) -> dict[str, Any]:
        """Return a host as `--json` prints it."""
        return {
            "name": host.name,
            "role": host.role,
            "address": host.address,
            "netns": host.netns,
            "docker_host": host.docker_host,
            "pids": processes.daemons(host),
        }

    def state(self, plan: SandboxPlan, host: HostPlan) -> str:
        """Describe the daemons' state and any link faults."""
        if not network.netns_exists(host.netns):
            return "off"
        runs = processes.supervisor(host) is not None
        words = ["running" if runs else "stopped"]
        if not network.cable_is_up(plan, host):
            words.append("link down")
        if cut := network.cut_off_peers(plan, host):
            words.append(f"cut off from {', '.join(cut)}")
        if percent := network.packet_loss(plan).get(host.name):
            words.append(f"{percent:g}% packet loss")
        return ", ".join(words)

    def _check_same(self, plan: SandboxPlan, layout: Layout) -> None:
        settings = plan.layout.describe()
        if plan.layout != layout:
            raise AlreadyExists(
                f"sandbox {plan.name} is up with other settings ({settings}); `shoal sandbox"
                f" down --name {plan.name}` removes it"
            )
        self._say(f"sandbox {plan.name} is already up ({settings})")
        for host in plan.hosts:
            if processes.supervisor(host) is None:
                self._say(
                    f"{host.name} is not running; "
                    f"`shoal sandbox start {host.name} --name {plan.name}` starts it"
                )

    def _reserve_subnet(self, name: str, layout: Layout) -> SandboxPlan:
        """Choose a free subnet, and reserve it by creating the sandbox's bridge."""
        with machine_lock():
            plan = SandboxPlan(
                name=name,
                subnet=self._registry.free_subnet(),
                base=self._registry.base,
                **msgspec.structs.asdict(layout),
            )
            if network.netns_exists(plan.link_netns):
                raise AlreadyExists(
                    f"a sandbox {name} exists in another directory than {plan.base}; "
                    "choose another name"
                )
            self._registry.save(plan)
            try:
                return self._make_link(plan)
            except BaseException:
                self._remove_shared(plan)
                raise

    def _make_link(self, plan: SandboxPlan) -> SandboxPlan:
        network.make_link(plan)
        if plan.uplink:
            before = network.open_uplink(plan)
            others = self._other_uplinks(plan)
            was = others[0].forwarding_was if others else before
            plan = msgspec.structs.replace(plan, forwarding_was=was)
            self._registry.save(plan)
        return plan

    def _start_hosts(self, plan: SandboxPlan, *, bare: bool) -> None:
        self._say(f"sandbox {plan.name}: {len(plan.hosts)} hosts on {plan.network}")
        for host in plan.hosts:
            network.create_host_network(plan, host)
            boot.start_daemons(plan, host)
        for host in plan.hosts:
            boot.wait_until_up(host, BOOT_SECONDS)
            self._say(f"{host.name}: up at {host.shown_address}")
        if bare:
            return
        if plan.mesh:
            mesh_cluster.form(plan.hosts, self._say)
        else:
            cluster.form(plan.hosts, self._say)

    def _kill_orphans(self, host: HostPlan) -> None:
        """Kill daemons that outlived their `shoal host` supervisor."""
        left = processes.daemons(host).values()
        for pid in left:
            processes.send_signal(pid, signal.SIGKILL)
        processes.wait_until_ended(left, 10)

    def _silence(self, plan: SandboxPlan, host: HostPlan) -> None:
        """Keep the kernel from closing the connections of the processes that are killed next.

        They are stopped first, so that none can react to the lost link.
        """
        for pid in processes.processes_of(host):
            processes.send_signal(pid, signal.SIGSTOP)
        if network.cable_is_up(plan, host):
            network.set_cable(plan, host, "down")

    def _cut_power(self, plan: SandboxPlan, host: HostPlan) -> None:
        processes.kill_at_once(processes.processes_of(host))
        reset_button.remove(host)
        cgroups.thaw(host.container_cgroup)  # only now, or paused containers would resume
        processes.kill_until_none(lambda: processes.processes_of(host), host.name)
        replication.release_loop_devices(host.directory)
        for socket in network.tunnel_sockets(host):  # a reboot would empty their directory
            socket.unlink(missing_ok=True)
        for path in processes.container_namespaces(host):
            network.remove_netns(path.name)
        mounts.detach_below(host.directory)
        network.remove_host_network(plan, host)
        if left := [
            *cgroups.remove_when_empty(host.cgroup),
            *cgroups.remove_when_empty(host.container_cgroup),
        ]:
            raise Unavailable(f"control groups are still in use: {', '.join(map(str, left))}")
        shutil.rmtree(host.run, ignore_errors=True)
        (host.directory / "host.pid").unlink(missing_ok=True)

    def _remove(self, plan: SandboxPlan) -> None:
        with ThreadPoolExecutor(max_workers=4) as pool:
            for cut in [pool.submit(self._cut_power, plan, host) for host in plan.hosts]:
                cut.result()
        mounts.detach_below(plan.directory)
        for host in plan.hosts:  # this can take minutes, so other sandboxes must not wait
            if host.directory.exists():
                remove_deep_tree(host.directory)
        with machine_lock():
            self._remove_shared(plan)

    def _remove_shared(self, plan: SandboxPlan) -> None:
        network.close_uplink(plan, others=bool(self._other_uplinks(plan)))
        network.remove_link(plan)
        mounts.detach_below(plan.directory)
        cgroups.remove(f"shoal-sandbox/{plan.name}")
        remove_deep_tree(plan.directory)
        for shared in ("shoal-sandbox", "shoal"):
            cgroups.remove_if_empty(shared)
        base = plan.base
        if base.is_dir() and not base.is_mount() and not any(base.iterdir()):
            base.rmdir()

    def _other_uplinks(self, plan: SandboxPlan) -> list[SandboxPlan]:
        return [
            other
            for other in self._registry.list()
            if other.uplink and other.name != plan.name and other.forwarding_was
        ]


def _boot_of(host: HostPlan) -> str:
    """Return the host's boot ID, or ""."""
    # COMPAT(stored 0.3): A host that a version before 0.4 has booted has none.
    return host_boot_id(host.run) if is_sandbox_host(host.run) else ""


def _only(running: dict[str, int], what: str) -> dict[str, int]:
    return {name: pid for name, pid in running.items() if name == what}
