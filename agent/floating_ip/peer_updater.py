"""Keeps the files of a running keepalived current: its peers, and this node's priority."""

import asyncio
import contextlib
import os
import signal
import socket
from collections.abc import Callable

import aiohttp
import structlog
from msgspec.structs import replace

from agent.floating_ip import election, handover
from agent.floating_ip.adverts import advert_socket, received, sent_priority
from agent.floating_ip.lan import has_carrier, interface_indexes, lan_of, lans, who_has
from agent.floating_ip.peers import Peers
from agent.floating_ip.program import has_started, watches_priority
from agent.floating_ip.state import FloatingHost, State
from agent.ingress.loopback import traefik_session
from agent.ingress.traefik_config import VERSION_PATH
from shoal.common.clock import monotonic
from shoal.common.cluster.host_addresses import is_floating_ip, labelled_addresses
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ingress.floating_ip import FloatingPlan, Role

_log = structlog.get_logger(__name__)

TICK_SECONDS = 0.2
_WATCH_SECONDS = _RETRY_SECONDS = 2.0
_UNANSWERED = 3
_AUDIT_SECONDS, _AUDITS = 4.0, 3
"""A finding counts after this many checks in a row, which outlast a move or a reload."""


class PeerUpdater:
    """Follows one task's keepalived.

    Args:
        plan: returns the plan that a manager has sent, if any.
        traefik: returns the process ID of this node's serving Traefik, or 0.
        is_shutting_down: as this host knows it, also without a quorum.
        is_current: whether this node has a session, and has applied its routes.
    """

    def __init__(
        self,
        host: FloatingHost,
        state: State,
        plan: Callable[[], FloatingPlan | None],
        traefik: Callable[[], int],
        is_shutting_down: Callable[[], bool],
        is_current: Callable[[], bool],
    ) -> None:
        self._host = host
        self._plan = plan
        self._traefik = traefik
        self._is_shutting_down = is_shutting_down
        self._is_current = is_current
        self._configured: object = None
        self._interface = self._vrrp_interface = self._rules = ""
        self._needs_reload = False
        self._peers = Peers(state.stale)
        self._priority = self._heard_priority = 0
        self._ignores_priority, self._rival = state.ignores_priority, state.rival
        self._hung_traefik = 0
        self._heard_from = self._neighbour = ""
        self._unanswered = 0
        self.state = state
        self.is_stopping = False

    async def configure(self) -> None:
        """Write the files for the present candidates and interfaces."""
        plan = self.state.plan
        if plan.own is None:
            return
        own = plan.candidates[plan.own]
        indexes = interface_indexes(own.lan_address, own.vrrp_address) or self.state.indexes
        if (wanted := (plan.candidates, plan.down, indexes)) == self._configured:
            return
        lan = lan_of(plan.address, await asyncio.to_thread(lans, self._host.names))
        links = {ip: label.partition(":")[0] for label, ip in labelled_addresses()}
        if lan is None or own.vrrp_address not in links:
            missing = own.vrrp_address if lan else f"in the subnet of {plan.address}"
            raise Unavailable(f"this host has no IP address {missing}")
        vrrp = links[own.vrrp_address]
        text = election.configuration(plan, own, lan=lan.interface, vrrp=vrrp)
        self._host.save(self.state)
        self._write_priority(is_fit=not self._weakness())
        self._interface, self._vrrp_interface = lan.interface, vrrp
        self._rules = handover.rules(self._host.names, plan, own, lan.interface)
        await self._apply_rules()
        self._needs_reload |= self._host.files.configure(text)
        # Without a reload, keepalived never again uses an interface that was recreated.
        self._needs_reload |= indexes != self.state.indexes
        self.state, self._configured = replace(self.state, indexes=indexes), wanted

    def note_start(self) -> None:
        """Note that keepalived is about to read its file."""
        self._needs_reload = False
        self._host.save(self.state)

    async def _apply_rules(self) -> None:
        try:
            await asyncio.to_thread(handover.apply, self._rules)
        except Unavailable as error:
            _log.warning("a move of the floating IP resets connections", reason=str(error))

    async def run(self, pid: Callable[[], int]) -> None:
        """Follow the keepalived with this process ID, until cancelled."""
        with advert_socket() as adverts:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._watch_traefik(), name="Traefik's responses")
                group.create_task(self._watch_holder(), name="the holder's LAN")
                group.create_task(self._watch_priority(pid), name="keepalived's priority")
                group.create_task(self._watch_rival(), name="a second holder")
                while True:
                    try:
                        await self._step(adverts, pid())
                    except (ClusterError, OSError) as error:
                        _log.warning("keepalived not configured", reason=str(error))
                        await asyncio.sleep(_RETRY_SECONDS)
                    await asyncio.sleep(TICK_SECONDS)

    async def _step(self, adverts: socket.socket, pid: int) -> None:
        before = self.state
        if (plan := self._plan()) is not None and plan.address == before.plan.address:
            self.state = replace(before, plan=plan)
        await self.configure()
        if self._needs_reload and pid and has_started(pid):
            os.kill(pid, signal.SIGHUP)
            self._needs_reload = False
        was_calm = self._heard_priority > election.UNFIT_HOLDER
        self._read_adverts(adverts)
        if was_calm and self._heard_priority <= election.UNFIT_HOLDER:
            await self._apply_rules()  # a move is near, and the ruleset may have been flushed
        role, obstacle = await self._role()
        weakness, now, hears = self._weakness(), monotonic(), self._hears_holder()
        if role is not before.role:
            _log.info("role for the floating IP changed", role=role.value, reason=obstacle)
            self.state = replace(self.state, role=role, role_since=now, changed_at=now)
        if hears != before.hears_holder:
            self.state = replace(self.state, hears_holder=hears, changed_at=now)
        is_apart = role is Role.STANDBY and self._unanswered >= _UNANSWERED
        self._peers.follow(self.state.plan, now, is_current=self._is_current() and not is_apart)
        rival = self._rival if role is Role.HOLDER else ""
        notes = (
            "its keepalived ignores its priority" if self._ignores_priority else obstacle,
            "the holder is not on its LAN" if is_apart else weakness,
            rival and f"{rival} has the address too",
        )
        self.state = replace(
            self.state,
            note=next(filter(None, notes), ""),
            is_apart=is_apart,
            heard_since=self._peers.holders(now),
            stale=self._peers.stale,
            ignores_priority=self._ignores_priority,
            rival=rival,
        )
        self._write_priority(is_fit=not weakness)
        if self.state != before:
            self._host.save(self.state)

    def _write_priority(self, *, is_fit: bool) -> None:
        state, now = self.state, monotonic()
        seconds = now - state.role_since
        value = election.priority(state.plan, state.role, is_fit=is_fit, seconds=seconds)
        if is_fit:
            value = election.outbidding(
                value, self._peers.to_outbid(state.plan, state.role, now)
            )
        self._host.files.set_priority(value)
        self._priority = value

    async def _role(self) -> tuple[Role, str]:
        """Return the role, and the reason for waiting.

        A node that is new or was unplugged would take the address if it cannot hear the holder
        yet. So it waits until it does, or until no machine has the address.
        """
        address, interface = self.state.plan.address, self._interface
        if is_floating_ip(address):
            return Role.HOLDER, ""
        if not has_carrier(interface):
            return Role.WAITING, f"{interface} is not connected"
        if self.state.role is not Role.WAITING or self._hears_holder():
            return Role.STANDBY, ""
        if mac := await asyncio.to_thread(who_has, address, interface):
            return Role.WAITING, (
                f"{mac} has the address, but no VRRP (IP protocol 112) arrives from it"
            )
        return Role.STANDBY, ""

    def _weakness(self) -> str:
        """Return why any other node should rather hold the address; "" if this one is fit."""
        if self.state.plan.is_leaving or self._is_shutting_down():
            return "it is shutting down"
        if self.is_stopping:
            return "its keepalived is stopping"
        if not (traefik := self._traefik()):
            return "its Traefik does not run"
        return "its Traefik does not respond" if traefik == self._hung_traefik else ""

    def _hears_holder(self) -> bool:
        return bool(self._peers.holders(monotonic()))

    def _read_adverts(self, adverts: socket.socket) -> None:
        plan = self.state.plan
        peers = {peer.vrrp_address for peer in election.peers_of(plan)}
        for source, priority in received(adverts, peers, election.router_id(plan.address)):
            self._peers.note_advert(source, priority, monotonic())
            self._heard_from, self._heard_priority = source, priority

    async def _watch_priority(self, pid: Callable[[], int]) -> None:
        failures = _AUDITS if self._ignores_priority else 0
        while True:
            await asyncio.sleep(_AUDIT_SECONDS)
            failures = 0 if await self._follows_priority(pid()) else failures + 1
            self._ignores_priority = failures >= _AUDITS

    async def _follows_priority(self, keepalived: int) -> bool:
        """Only a holder sends adverts, which show the priority that keepalived uses."""
        plan, written, sent = self.state.plan, self._priority, None
        if self.state.role is Role.HOLDER and plan.own is not None:
            sender = plan.candidates[plan.own].vrrp_address, election.router_id(plan.address)
            with contextlib.suppress(OSError):  # the link is down, which `_role` reports
                sent = await asyncio.to_thread(sent_priority, self._vrrp_interface, *sender)
        if sent is not None:
            return sent in (written, self._priority)
        return await asyncio.to_thread(watches_priority, keepalived)

    async def _watch_rival(self) -> None:
        """Ask the LAN for a second holder: no manager may reach it, and no advert arrive."""
        answers = _AUDITS if self._rival else 0
        while True:
            await asyncio.sleep(_AUDIT_SECONDS)
            mac, address = "", self.state.plan.address
            if self.state.role is Role.HOLDER:
                with contextlib.suppress(OSError):  # the link is down, which `_role` reports
                    mac = await asyncio.to_thread(who_has, address, self._interface)
            answers = answers + 1 if mac else 0
            self._rival = mac if answers >= _AUDITS else ""

    async def _watch_holder(self) -> None:
        """Find each holder on the LAN: a mesh also joins two homes with the same subnet."""
        while True:
            await asyncio.sleep(_WATCH_SECONDS)
            holder, address = self._heard_from, self.state.plan.address
            if self.state.role is not Role.STANDBY or not self._hears_holder():
                self._unanswered = 0
            elif holder != self._neighbour:
                with contextlib.suppress(OSError):  # the link is down, which `_role` reports
                    if await asyncio.to_thread(who_has, address, self._interface):
                        self._neighbour, self._unanswered = holder, 0
                    else:
                        self._neighbour, self._unanswered = "", self._unanswered + 1

    async def _watch_traefik(self) -> None:
        while True:
            await asyncio.sleep(_WATCH_SECONDS)
            pid = self._traefik()
            self._hung_traefik = 0 if not pid or await _responds(pid) else pid


async def _responds(traefik: int) -> bool:
    try:
        async with (
            traefik_session(f"/proc/{traefik}/ns/net") as session,
            session.get(VERSION_PATH),
        ):
            return True
    except OSError, aiohttp.ClientError:  # also a timeout
        return False
