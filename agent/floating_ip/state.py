"""The files of this host's keepalived. They outlive the agent, but not a reboot. Blocking."""

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path

import msgspec
from msgspec.structs import replace

from agent.floating_ip import election, handover
from agent.floating_ip.lan import (
    has_carrier,
    lan_of,
    lans,
    remove_floating_ips,
    who_has,
)
from agent.network.link_plan import KernelNames
from shoal.common.clock import monotonic
from shoal.common.cluster.host_addresses import is_floating_ip, labelled_addresses
from shoal.common.host.programs.keepalived import STATE_FILE, files_directory, find_keepalived
from shoal.common.linux.synced_files import replace_file
from shoal.model.ingress.floating_ip import FloatingPlan, FloatingReport, Role

_RECENT_SECONDS = 60.0


class State(msgspec.Struct, frozen=True, kw_only=True):
    """What a restarted agent continues with. The times are monotonic.

    See `FloatingReport`; `Peers` for `stale`, and `interface_indexes` for `indexes`.
    """

    task: str
    plan: FloatingPlan
    role: Role = Role.WAITING
    role_since: float
    hears_holder: bool = False
    is_apart: bool = False
    changed_at: float
    note: str = ""
    heard_since: Mapping[str, float] = {}
    stale: Mapping[str, int] = {}
    ignores_priority: bool = False
    rival: str = ""
    indexes: Mapping[str, int] = {}


class KeepalivedFiles:
    """The directory that one keepalived has mounted."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def write(self, name: str, content: str) -> bool:
        """Replace a file; return whether it has changed."""
        file = self.directory / name
        with contextlib.suppress(FileNotFoundError):
            if file.read_text() == content:
                return False
        self.directory.mkdir(exist_ok=True)
        replace_file(file, content.encode(), 0o644, sync="none")
        return True

    def configure(self, text: str) -> bool:
        """Replace the configuration; return whether it has changed."""
        return self.write(election.CONFIG_FILE, text)

    def set_priority(self, value: int) -> None:
        """Write the priority file, and link it into `TRACKED`.

        The container can write there, so nothing in that directory is opened.
        """
        # COMPAT(stored 0.4): A keepalived that 0.4 started watches this file.
        self.write(election.PRIORITY_FILE, election.priority_file(value))
        file = self.directory / election.PRIORITY_FILE
        tracked = self.directory / election.TRACKED / file.name
        with contextlib.suppress(FileNotFoundError):
            if os.path.samestat(file.stat(), tracked.lstat()):
                return
        tracked.parent.mkdir(exist_ok=True)
        link = file.with_suffix(".link")
        link.unlink(missing_ok=True)
        link.hardlink_to(file)
        link.replace(tracked)


class FloatingHost:
    """This host's side of the floating IP, for at most one keepalived at a time."""

    def __init__(self, run: Path, prefix: str) -> None:
        self.directory = files_directory(run)
        self.files = KeepalivedFiles(self.directory)
        self.names = KernelNames(prefix)
        self._ended = "", 0.0

    def load(self) -> State | None:
        try:
            return msgspec.json.decode((self.directory / STATE_FILE).read_bytes(), type=State)
        except FileNotFoundError:
            return None

    def save(self, state: State) -> None:
        self.files.write(STATE_FILE, msgspec.json.encode(state).decode())

    def has_just_run(self, address: str) -> bool:
        """Whether a keepalived for the address runs on this host, or did a moment ago."""
        if (state := self.load()) is not None:
            return state.plan.address == address
        return self._ended[0] == address and monotonic() - self._ended[1] < _RECENT_SECONDS

    def withdraw(self) -> None:
        """Take a running keepalived out of the election, until a `PeerUpdater` runs again."""
        if (state := self.load()) is not None:
            self.files.set_priority(0)
            self.save(replace(state, role=Role.WAITING))

    def clean_up(self) -> None:
        """Remove the address, the rules and the state of a keepalived that has ended."""
        remove_floating_ips()
        if (state := self.load()) is not None:
            self._ended = state.plan.address, monotonic()
            handover.apply(handover.removal(self.names))
            (self.directory / STATE_FILE).unlink()

    def report(self, address: str, *, probe: bool) -> FloatingReport:
        """Describe an address; with `probe`, ask the LAN whether a machine has it."""
        found, is_held = lans(self.names), is_floating_ip(address)
        lan = lan_of(address, found)
        report = FloatingReport(
            lan=str(lan.own) if lan else "",
            networks=tuple(dict.fromkeys(str(one.own.network) for one in found)),
            has_keepalived=find_keepalived() is not None,
            is_own=not is_held and any(ip == address for _, ip in labelled_addresses()),
            answered_by=_answer(address, lan.interface) if lan and probe else "",
            role=Role.HOLDER if is_held else Role.NONE,
        )
        if (state := self.load()) is None or state.plan.address != address:
            return report
        if is_held != (state.role is Role.HOLDER):  # it has just moved
            return replace(report, role=Role.HOLDER if is_held else Role.STANDBY)
        return replace(
            report,
            role=state.role,
            hears_holder=state.hears_holder,
            is_apart=state.is_apart,
            seconds=round(monotonic() - state.changed_at, 1),
            note=state.note,
            heard={peer: round(monotonic() - at, 1) for peer, at in state.heard_since.items()},
            ignores_priority=state.ignores_priority,
            rival=state.rival,
        )


def _answer(address: str, interface: str) -> str:
    return who_has(address, interface) if has_carrier(interface) else ""
