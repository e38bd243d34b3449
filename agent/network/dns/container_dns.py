"""DNS server and virtual IPs inside each container of this host.

Order of the calls:

    set_views(source, views)   the networks of a source (cluster or host) have changed
    open(...)                  for each container, new or adopted, before its first process runs
    set_networks(...)          a running container joined or left a network
    close(container)           before its namespace is to vanish, which open sockets prevent
    close_unclaimed()          after a restart, when all adopted containers are open
    run()                      answers queries and repairs rules, in the owner's TaskGroup;
                               may start before all the others
    finish()                   before `run` is cancelled

After a restart, call `set_views` with the networks from the agent's journal before `open`:
until all networks of a container are known, its rules stay as they are and its queries wait.

Blocking work runs in one thread. A failure in one container is retried every second, and does
not affect the others. The kernel reports rule changes, so nothing is polled.
"""

import asyncio
import errno
import functools
import random
import socket
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Protocol

import structlog

from agent.network.desired_state import RESOLVER, Interface
from agent.network.dns.namespace_sockets import (
    open_dns_sockets,
    open_rule_events,
    open_rules_channel,
)
from agent.network.dns.network_views import (
    NetworkView,
    lookup_order,
    sources_of,
    virtual_ip_overrides,
)
from agent.network.dns.zone_writer import ZoneWriter
from agent.network.load_balancing import Backends, changed_backends
from agent.network.nftables.container_rules import ContainerRules
from agent.network.nftables.resolver_rules import PORT
from shoal.common.clock import monotonic
from shoal.common.dns.server import DnsForwarding, DnsServer, Sockets, upstream_for
from shoal.common.dns.upstream import HostServers
from shoal.common.dns.zone_file import ContainerZones
from shoal.common.host.kept_sockets import DNS_SOCKETS, dns_socket_names
from shoal.common.linux.netns import are_in_same_namespace, open_socket_beside, run_beside
from shoal.model.dns.answers import Zone
from shoal.model.errors import AlreadyExists, Internal, NotFound

_log = structlog.get_logger(__name__)
_RETRY_SECONDS = 1.0
_CHECK_SHARE = 0.05
"""The share of time for checks while containers keep changing their firewalls."""
_FINISH_SECONDS = 1.0
_ChangedVips = Mapping[str, Mapping[str, Backends | None]]


class DescriptorKeeper(Protocol):
    """Keeps file descriptors open across agent restarts; see `supervisor_client`."""

    async def keep_descriptor(self, name: str, descriptor: int) -> None:
        """Store a duplicate of the file descriptor under a name."""
        ...

    async def drop_descriptor(self, name: str) -> None:
        """Close the stored file descriptor. Idempotent."""
        ...


LIKE_HOST = DnsForwarding()
"""Forward to the host's name servers."""


class _Container:
    """State of one container.

    Attributes:
        app: the app whose names it resolves first.
        addresses: its IPv4 addresses, which identify the task in views.
        replaced: those of them in whose place its interfaces have a virtual IP.
        overrides: virtual IPs with backends specific to this container.
        sockets: of its DNS server; None while they cannot be opened.
        rules_applied: its nftables rules are up to date.
        rules_changed: another program changed its rules since the last check.
        served: the DNS server uses its sockets.
    """

    def __init__(
        self,
        name: str,
        descriptor: int,
        networks: tuple[str, ...],
        forwarding: DnsForwarding,
        interfaces: Sequence[Interface],
    ) -> None:
        self.name = name
        self.app = ""
        self.addresses = [interface.ipv4 for interface in interfaces]
        self.replaced = [interface.ipv4 for interface in interfaces if interface.virtual_ips]
        self.overrides: Mapping[str, Backends] = {}
        self.networks = networks
        self.forwarding = forwarding
        channel = open_rules_channel(descriptor)
        try:
            self.events = open_rule_events(channel)
        except BaseException:
            channel.close()
            raise
        self.rules = ContainerRules(name, channel, interfaces)
        self.sockets: Sockets | None = None
        self.rules_applied = False
        self.rules_changed = False
        self.served = False
        self.problem = ""

    @property
    def failing(self) -> bool:
        """Whether something failed and needs a retry."""
        return self.sockets is None or (not self.rules_applied and bool(self.problem))

    def close(self) -> None:
        """Close all sockets in the namespace, which would keep it alive."""
        self.events.close()
        self.rules.close()
        if self.sockets is not None:
            self.sockets.close()


class ContainerDns:
    """Provides DNS and virtual IPs to all containers on networks with service discovery.

    Args:
        keeper: keeps the sockets open while the agent is down.
        inherited: descriptors that the keeper held when the agent started; those of other
            components are left alone.
        rng: for query ids and the order of answers; must not be predictable.
        host_servers: returns the host's name servers.
        zone_file: gets the zones from `close_unclaimed` on, for the interim DNS server.
    """

    def __init__(
        self,
        keeper: DescriptorKeeper,
        inherited: Mapping[str, int],
        rng: random.Random,
        host_servers: Callable[[], Sequence[str]] | None = None,
        zone_file: Path | None = None,
    ) -> None:
        self._keeper = keeper
        self._inherited = {
            name: socket.socket(fileno=descriptor)
            for name, descriptor in inherited.items()
            if name.startswith(DNS_SOCKETS)
        }
        self._host_servers = host_servers or HostServers()
        self._server = DnsServer(rng)
        self._zone_writer = ZoneWriter(zone_file)
        self._executor = ThreadPoolExecutor(1, "names")
        self._lock = asyncio.Lock()
        self._retry_needed = asyncio.Event()  # rules changed, or something failed
        self._containers: dict[str, _Container] = {}
        self._sources: dict[str, Mapping[str, NetworkView]] = {}
        self._views: dict[str, NetworkView] = {}

    async def set_views(self, source: str, views: Mapping[str, NetworkView]) -> list[str]:
        """Replace the cluster's or host's networks, and apply them to all containers.

        Returns an error message for each container that failed; those are retried.
        """
        async with self._lock:
            self._sources[source] = views
            old = self._views
            self._views = {
                k: view
                for source_views in self._sources.values()
                for k, view in source_views.items()
            }
            return await self._apply(_changed_vips(old, self._views))

    async def open(
        self,
        container: str,
        descriptor: int,
        networks: Sequence[str],
        forwarding: DnsForwarding = LIKE_HOST,
        app: str = "",
        interfaces: Sequence[Interface] = (),
    ) -> None:
        """Give a container DNS and virtual IPs.

        Args:
            container: its id.
            descriptor: its network namespace; the caller may close it afterwards.
            networks: the keys of its networks' views, in the order of lookup.
            forwarding: name servers for all other names.
            app: the app that it is a task of.
            interfaces: its interfaces on those networks.

        Raises:
            AlreadyExists: it is already open.
            Internal: the kernel refused.
        """
        async with self._lock:
            if container in self._containers:
                raise AlreadyExists(f"container {container} already has DNS set up")
            opened = await self._call(
                _Container, container, descriptor, tuple(networks), forwarding, interfaces
            )
            opened.app = app
            self._containers[container] = opened
            self._listen(opened)
            try:
                await self._open_sockets(opened)
                await self._apply_or_raise(opened)
            except BaseException:
                await self._close(opened)
                raise

    async def set_networks(
        self, container: str, networks: Sequence[str], forwarding: DnsForwarding = LIKE_HOST
    ) -> None:
        """Change the networks of a running container.

        Raises:
            NotFound: it is not open.
            Internal: the kernel refused.
        """
        async with self._lock:
            changed = self._containers.get(container)
            if changed is None:
                raise NotFound(f"container {container} has no DNS set up")
            changed.networks, changed.forwarding = tuple(networks), forwarding
            changed.rules_applied = False
            await self._apply_or_raise(changed)

    async def run_inside(self, container: str, work: Callable[[], None]) -> None:
        """Call a function in a container's network namespace, if its DNS is set up."""
        async with self._lock:
            if (opened := self._containers.get(container)) is not None:
                await self._call(run_beside, opened.events.fileno(), work)

    async def close(self, container: str) -> None:
        """Close all sockets in a container's namespace. Idempotent."""
        async with self._lock:
            closed = self._containers.get(container)
            if closed is not None:
                await self._close(closed)

    async def close_unclaimed(self) -> None:
        """Close inherited sockets of containers that no longer exist."""
        async with self._lock:
            self._zone_writer.start()
            inherited, self._inherited = self._inherited, {}
            for name, unclaimed in inherited.items():
                unclaimed.close()
                await self._keeper.drop_descriptor(name)

    async def run(self) -> None:
        """Answer queries and repair rules until cancelled."""
        if self._containers:  # an earlier run may have failed during a check
            self._retry_needed.set()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._server.run())
            while True:
                await self._retry_needed.wait()
                async with self._lock:
                    self._retry_needed.clear()
                    started = monotonic()
                    await self._check_containers()
                await asyncio.sleep(self._pause_after(monotonic() - started))

    def _pause_after(self, check_seconds: float) -> float:
        """Return the delay of the next check: short, as a container needs its rules for DNS."""
        if any(container.failing for container in self._containers.values()):
            return _RETRY_SECONDS
        return min(check_seconds / _CHECK_SHARE, _RETRY_SECONDS)

    async def finish(self) -> None:
        """Stop reading queries, and wait briefly for the answers to forwarded ones."""
        await self._server.finish(_FINISH_SECONDS)

    async def stop(self) -> None:
        """Shut down, leaving nftables rules and stored sockets in place. Idempotent."""
        async with self._lock:
            self._zone_writer.stop()
            for container in self._containers.values():
                self._server.remove(container.name)
                self._stop_listening(container)
            self._containers.clear()
            for inherited in self._inherited.values():
                inherited.close()
            self._inherited.clear()
            self._executor.shutdown()

    async def _check_containers(self) -> None:
        for each in list(self._containers.values()):
            if each.sockets is None:
                try:
                    await self._open_sockets(each)
                except Internal as error:
                    self._log_problem(each, f"DNS sockets cannot be opened: {error}")
        rules_changed = [
            container for container in self._containers.values() if container.rules_changed
        ]
        for container in rules_changed:
            container.events.drain()
            self._listen(container)
        await self._call(self._repair, rules_changed)
        await self._apply({})

    def _listen(self, container: _Container) -> None:
        container.rules_changed = False
        loop = asyncio.get_running_loop()
        loop.add_reader(container.events.fileno(), self._mark_rules_changed, loop, container)

    def _mark_rules_changed(
        self, loop: asyncio.AbstractEventLoop, container: _Container
    ) -> None:
        """Flag the container's rules for repair; ignore events until the next check."""
        loop.remove_reader(container.events.fileno())
        container.rules_changed = True
        self._retry_needed.set()

    def _stop_listening(self, container: _Container) -> None:
        asyncio.get_running_loop().remove_reader(container.events.fileno())
        container.close()

    def _repair(self, rules_changed: Sequence[_Container]) -> None:
        for container in rules_changed:
            if container.rules_applied:
                try:
                    container.rules.repair(functools.partial(self._virtual_ips, container))
                except OSError:
                    container.rules_applied = (
                        False  # `_apply` tries again and reports the reason
                    )

    async def _open_sockets(self, container: _Container) -> None:
        names = dns_socket_names(container.name, PORT)
        inherited = [self._inherited.pop(name) for name in names if name in self._inherited]
        # A container that has started again has its old id, but a new namespace.
        if len(inherited) == len(names) and await self._call(
            are_in_same_namespace, inherited[0].fileno(), container.rules.fileno()
        ):
            container.sockets = Sockets(*inherited)
            return
        for unusable in inherited:
            unusable.close()
        try:
            opened = await self._call(open_dns_sockets, container.rules.fileno())
        except Internal as error:
            cause = error.__cause__
            if not isinstance(cause, OSError) or cause.errno != errno.EADDRINUSE:
                raise
            self._log_problem(
                container, f"another process in it uses port {PORT} of {RESOLVER}: no DNS"
            )
            return
        container.sockets = opened
        for name, dns_socket in zip(names, (opened.datagrams, opened.listener), strict=True):
            await self._keeper.keep_descriptor(name, dns_socket.fileno())

    async def _apply_or_raise(self, container: _Container) -> None:
        if failed := await self._apply({}, only=container):
            raise Internal(failed[0])

    async def _apply(
        self, changed_vips: _ChangedVips, only: _Container | None = None
    ) -> list[str]:
        """Apply virtual IPs, then names; return an error message for each failure."""
        chosen = list(self._containers.values()) if only is None else [only]
        failed = await self._call(self._apply_rules, changed_vips, chosen)
        for each in chosen:
            keys = (each.name, *each.networks)  # its own aliases (links) come first
            views = [self._views[n] for n in keys if n in self._views]
            zones = lookup_order(views, each.app, each.addresses, each.replaced)
            if each.sockets is not None and (each.rules_applied or each.served):
                self._serve(each, each.sockets, zones)
        if any(container.failing for container in chosen):
            self._retry_needed.set()
        return failed

    def _apply_rules(
        self, changed_vips: _ChangedVips, chosen: Sequence[_Container]
    ) -> list[str]:
        failed: list[str] = []
        for container in chosen:
            try:
                if container.rules_applied:
                    self._update_rules(container, changed_vips)
                elif all(n in self._views for n in container.networks):
                    container.rules.set_sources(sources_of(self._views_of(container)))
                    container.rules.replace_all(self._virtual_ips(container))
                    container.rules_applied, container.problem = True, ""
            except OSError as error:
                container.rules_applied = False
                self._log_problem(container, f"its virtual IPs cannot be changed: {error}")
                failed.append(f"container {container.name}: {container.problem}")
        return failed

    def _update_rules(self, container: _Container, changed_vips: _ChangedVips) -> None:
        views = self._views_of(container)
        container.rules.set_sources(sources_of(views))
        wanted: dict[str, Backends | None] = {}
        for view in views if container.overrides else ():
            shared = view.virtual_ips
            wanted.update({a: shared[a] for a in container.overrides if a in shared})
        for network in container.networks:
            wanted.update(changed_vips.get(network, {}))
        container.overrides = virtual_ip_overrides(views, container.app, container.addresses)
        container.rules.update({**wanted, **container.overrides})

    def _virtual_ips(self, container: _Container) -> dict[str, Backends]:
        """Return all virtual IPs for the container's rules, and record its overrides."""
        views = self._views_of(container)
        container.overrides = virtual_ip_overrides(views, container.app, container.addresses)
        shared = {a: backends for view in views for a, backends in view.virtual_ips.items()}
        return {**shared, **container.overrides}

    def _views_of(self, container: _Container) -> list[NetworkView]:
        return [self._views[n] for n in container.networks if n in self._views]

    def _serve(self, container: _Container, sockets: Sockets, zones: Sequence[Zone]) -> None:
        servers = tuple(server for server in container.forwarding.servers if server != RESOLVER)
        forwarding = DnsForwarding(servers=servers, external=container.forwarding.external)
        open_inside = functools.partial(self._open_socket_inside, container)
        upstream = upstream_for(forwarding, self._host_servers, open_inside)
        self._server.serve(container.name, sockets, zones, upstream)
        self._zone_writer.put(container.name, ContainerZones(zones, forwarding))
        container.served = True

    async def _open_socket_inside(
        self, container: _Container, family: int, kind: int
    ) -> socket.socket:
        sibling = container.rules.fileno()
        if sibling < 0:
            raise OSError(errno.EBADF, "the container is gone")
        return await asyncio.get_running_loop().run_in_executor(
            self._executor, open_socket_beside, sibling, family, kind
        )

    async def _close(self, container: _Container) -> None:
        del self._containers[container.name]
        self._zone_writer.remove(container.name)
        self._server.remove(container.name)
        self._stop_listening(container)
        for name in dns_socket_names(container.name, PORT):
            await self._keeper.drop_descriptor(name)

    def _log_problem(self, container: _Container, problem: str) -> None:
        if problem != container.problem:
            container.problem = problem
            _log.warning("container DNS problem", container=container.name, reason=problem)

    async def _call[**P, T](
        self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        work = functools.partial(function, *args, **kwargs)
        try:
            return await asyncio.get_running_loop().run_in_executor(self._executor, work)
        except OSError as error:
            raise Internal(f"a container's network cannot be changed: {error}") from error


def _changed_vips(
    old: Mapping[str, NetworkView], new: Mapping[str, NetworkView]
) -> _ChangedVips:
    """Return the changed virtual IPs of each network, computed once for all containers."""
    found: dict[str, Mapping[str, Backends | None]] = {}
    for network in old.keys() | new.keys():
        before, after = old.get(network), new.get(network)
        if before is not after:
            parts = (before.virtual_ips if before else {}, after.virtual_ips if after else {})
            if changed_vips := changed_backends(*parts):
                found[network] = changed_vips
    return found
